/* Preloaded into a launcher, which then takes the kernel's Landlock for that of Linux 6.1. */
#define _GNU_SOURCE

#include <dlfcn.h>
#include <stdarg.h>
#include <unistd.h>

enum { CREATE_RULESET = 444, GET_VERSION = 1, VERSION = 2, ARGUMENTS = 6 };

long syscall(long number, ...)
{
    long (*next)(long, ...) = (long (*)(long, ...))dlsym(RTLD_NEXT, "syscall");
    long given[ARGUMENTS], result;
    va_list list;

    va_start(list, number);
    for (int i = 0; i < ARGUMENTS; i++)
        given[i] = va_arg(list, long);
    va_end(list);
    result = next(number, given[0], given[1], given[2], given[3], given[4], given[5]);
    if (number == CREATE_RULESET && (unsigned)given[2] == GET_VERSION && result > VERSION)
        return VERSION;
    return result;
}
