/* Token buckets. */
#include "nc_amst_internal.h"

/* Burst after an idle period: covers timer latency without filling queues on the path. */
#define BURST_SECONDS 0.02
#define MIN_BURST_BYTES 65536.0

static double burst_bytes(const struct nc_bucket *bucket)
{
    double bytes = (double)bucket->rate * BURST_SECONDS;

    return bytes > MIN_BURST_BYTES ? bytes : MIN_BURST_BYTES;
}

static void refill(struct nc_bucket *bucket, uint64_t now_ns)
{
    double limit = burst_bytes(bucket);

    if (now_ns > bucket->last_ns) {
        bucket->tokens += (double)(now_ns - bucket->last_ns) * 1e-9 * (double)bucket->rate;
        bucket->last_ns = now_ns;
    }
    if (bucket->tokens > limit)
        bucket->tokens = limit;
}

void nc_bucket_set(struct nc_bucket *bucket, uint64_t rate, uint64_t now_ns)
{
    if (bucket->rate == rate)
        return;
    if (bucket->rate != 0)
        refill(bucket, now_ns);
    bucket->rate = rate;
    bucket->last_ns = now_ns;
    /* Debt incurred at a high rate would take too long to repay at a low one. */
    if (bucket->tokens < 0)
        bucket->tokens = 0;
}

/* Change the rate, keeping the debt but never lengthening the wait. For rates that change every
 * second: forgiving the debt each time would pass one chunk per second at any rate. */
void nc_bucket_adjust(struct nc_bucket *bucket, uint64_t rate, uint64_t now_ns)
{
    if (bucket->rate == 0 || rate == 0) {
        nc_bucket_set(bucket, rate, now_ns);
        return;
    }
    refill(bucket, now_ns);
    if (bucket->tokens < 0 && rate < bucket->rate)
        bucket->tokens *= (double)rate / (double)bucket->rate;
    bucket->rate = rate;
}

uint64_t nc_bucket_delay_ns(struct nc_bucket *bucket, uint64_t now_ns)
{
    if (bucket->rate == 0)
        return 0;
    refill(bucket, now_ns);
    if (bucket->tokens > 0)
        return 0;
    return (uint64_t)(-bucket->tokens / (double)bucket->rate * 1e9) + 1000;
}

double nc_bucket_strain(struct nc_bucket *bucket, uint64_t now_ns)
{
    double strain;

    if (bucket->rate == 0)
        return 0;
    refill(bucket, now_ns);
    strain = 1 - 2 * bucket->tokens / burst_bytes(bucket);
    return strain < 0 ? 0 : strain > 1 ? 1 : strain;
}

void nc_bucket_take(struct nc_bucket *bucket, int64_t bytes)
{
    if (bucket->rate != 0)
        bucket->tokens -= (double)bytes;
}
