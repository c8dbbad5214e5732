/* The kernel's clock synchronisation status. */
#ifndef NC_CLOCK_H
#define NC_CLOCK_H

#include <stdint.h>

struct nc_err;

struct nc_clock {
    int synchronised;     /* a time service disciplines the clock */
    int status;           /* STA_* bits */
    int64_t offset_ns;    /* remaining correction */
    int64_t estimated_us; /* estimated error */
    int64_t maximum_us;   /* error bound; grows without synchronisation, 16 s means unknown */
    int tai_offset;       /* seconds; 0 if never set */
};

/* The kernel's error bound starts at this value after boot and never exceeds it. */
#define NC_CLOCK_UNKNOWN_US 16000000

int nc_clock_is_synchronised(int64_t maximum_us);

/* Read the clock discipline without changing it (adjtimex(2) with no mode bits). */
int nc_clock_read(struct nc_clock *ret_clock, struct nc_err *err);

#endif
