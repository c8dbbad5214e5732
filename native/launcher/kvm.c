#include "launcher.h"

#include <errno.h>
#include <fcntl.h>
#include <linux/kvm.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/mman.h>
#include <time.h>
#include <unistd.h>

/* Opening /dev/kvm proves little: on some hosts KVM emulates most instructions, a thousand times
 * slower. So time a loop of 20,000 iterations, which takes microseconds on hardware. The caller
 * must set a timeout, since a broken KVM may hang. */

enum { RAM_BYTES = 0x10000, CODE_ADDRESS = 0x1000 };

static int report_failure(const char *step)
{
    (void)printf("%s: %s\n", step, strerror(errno));
    return EXIT_FAILURE;
}

static int64_t now_us(void)
{
    struct timespec now;

    (void)clock_gettime(CLOCK_MONOTONIC, &now);
    return (int64_t)now.tv_sec * 1000000 + now.tv_nsec / 1000;
}

int kvm_probe(void)
{
    /* mov ecx, 20000; again: dec ecx; jnz again; hlt, in 16-bit code with 32-bit operands. */
    static const unsigned char code[] = {0x66, 0xb9, 0x20, 0x4e, 0x00, 0x00,
                                         0x66, 0x49, 0x75, 0xfc, 0xf4};
    struct kvm_userspace_memory_region region = {.memory_size = RAM_BYTES};
    struct kvm_regs registers = {.rip = CODE_ADDRESS, .rflags = 2};
    struct kvm_sregs segments;
    struct kvm_run *run;
    unsigned char *memory;
    int64_t begin;
    int kvm, vm, vcpu, size;

    kvm = open("/dev/kvm", O_RDWR | O_CLOEXEC);
    if (kvm < 0)
        return report_failure("open");
    vm = ioctl(kvm, KVM_CREATE_VM, 0);
    if (vm < 0)
        return report_failure("create");
    memory = mmap(NULL, RAM_BYTES, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    if (memory == MAP_FAILED)
        return report_failure("memory");
    memcpy(memory + CODE_ADDRESS, code, sizeof code);
    region.userspace_addr = (uintptr_t)memory;
    if (ioctl(vm, KVM_SET_USER_MEMORY_REGION, &region) != 0)
        return report_failure("memory");
    vcpu = ioctl(vm, KVM_CREATE_VCPU, 0);
    size = ioctl(kvm, KVM_GET_VCPU_MMAP_SIZE, 0);
    if (vcpu < 0 || size < (int)sizeof *run)
        return report_failure("vCPU");
    run = mmap(NULL, (size_t)size, PROT_READ | PROT_WRITE, MAP_SHARED, vcpu, 0);
    if (run == MAP_FAILED || ioctl(vcpu, KVM_GET_SREGS, &segments) != 0)
        return report_failure("vCPU");
    segments.cs.base = 0;
    segments.cs.selector = 0;
    if (ioctl(vcpu, KVM_SET_SREGS, &segments) != 0 || ioctl(vcpu, KVM_SET_REGS, &registers) != 0)
        return report_failure("vCPU");
    begin = now_us();
    if (ioctl(vcpu, KVM_RUN, 0) != 0)
        return report_failure("run");
    if (run->exit_reason != KVM_EXIT_HLT) {
        (void)printf("exit: %u\n", run->exit_reason);
        return EXIT_FAILURE;
    }
    (void)printf("microseconds: %lld\n", (long long)(now_us() - begin));
    return EXIT_SUCCESS;
}
