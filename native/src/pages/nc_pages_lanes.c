/* The parser's side of the lanes: sorts pages into jobs by address, without touching their content.
 */
#define _GNU_SOURCE

#include "nc_pages_lanes.h"

#include <sched.h>
#include <stdlib.h>
#include <sys/mman.h>

/* QEMU may stop the guest once it has written the first pass, which its socket hides for a while.
 */
#define CLOSING_IN_PAGES (4 * REGION_PAGES)
#define MIN_JOB_PAGES 8
/* Under a rate limit, a batch is at most a second's worth divided by this. */
#define LIMITED_JOBS_PER_SECOND 10
#define STATE_JOB_BYTES ((size_t)1 << 18)
#define MAX_STATE_JOBS 8
/* Data for QEMU waits for more at most this long, so that the destination reports errors early. */
#define STATE_DELAY_NS 100000000u
/* The first pass may fill this share of the cache, or all of a small one. */
#define FIRST_PASS_DIVISOR 4
#define FIRST_PASS_MIN_BYTES ((uint64_t)512 << 20)
/* Regions that the destination allocates in one step: the first pages may have to wait for them. */
#define ALLOCATION_STEP_REGIONS 6

static uint64_t least(uint64_t a, uint64_t b)
{
    return a < b ? a : b;
}

static unsigned int usable_cpus(void)
{
    cpu_set_t cpus;

    return sched_getaffinity(0, sizeof cpus, &cpus) == 0 ? (unsigned int)CPU_COUNT(&cpus)
                                                         : NC_PAGES_LANES;
}

/* --- Jobs ------------------------------------------------------------------------------------- */

static struct job *open_job(struct lane *lane, size_t size)
{
    struct lanes *all = lane->all;
    struct nc_err err;

    lane->open = malloc(sizeof *lane->open + size);
    if (lane->open != NULL) {
        *lane->open = (struct job){.round = all->round};
        return lane->open;
    }
    (void)nc_err_set(&err, NC_ERR_MEMORY, 0, "out of memory for a page batch");
    (void)pthread_mutex_lock(&all->lock);
    (void)nc_pages_fail(all, &err);
    (void)pthread_mutex_unlock(&all->lock);
    return NULL;
}

/* Needs the lock. */
static void queue_job(struct lane *lane)
{
    struct lanes *all = lane->all;
    struct job *job = lane->open;

    if (job == NULL)
        return;
    lane->open = NULL;
    job->number = all->jobs++;
    all->queued_bytes += content_bytes(lane, job);
    for (uint64_t inputs = job->inputs; inputs != 0; inputs &= inputs - 1)
        all->input_users[__builtin_ctzll(inputs)]++;
    *(lane->queued++ == 0 ? &lane->first : &lane->last->next) = job;
    lane->last = job;
    COUNT(all->counts->made_batches, 1);
    if (lane->queued == 1)
        (void)pthread_cond_signal(&lane->has_work);
}

/* Needs the lock. The state lane comes last: its job waits for those queued before it. */
static void queue_all_jobs(struct lanes *all)
{
    for (unsigned int i = 0; i <= all->count; i++)
        queue_job(&all->lane[i]);
}

static int unlock(struct lanes *all)
{
    bool failed = all->failure.code != NC_ERR_OK;

    (void)pthread_mutex_unlock(&all->lock);
    return failed ? NC_ERR_CLOSED : NC_ERR_OK;
}

int nc_pages_flush(struct lanes *all)
{
    COUNT(all->counts->zero_pages, all->skipped_pages);
    all->skipped_pages = 0;
    (void)pthread_mutex_lock(&all->lock);
    queue_all_jobs(all);
    return unlock(all);
}

/* --- Flow control ----------------------------------------------------------------------------- */

uint8_t *nc_pages_next_input(struct lanes *all)
{
    (void)pthread_mutex_lock(&all->lock);
    while (nc_pages_poll(all)) {
        uint64_t queued = 0, used;

        for (unsigned int i = 0; i < all->input_count; i++)
            queued |= (uint64_t)(all->input_users[i] > 0) << i;
        used = queued;
        for (unsigned int i = 0; i < all->count; i++)
            used |= all->lane[i].open != NULL ? all->lane[i].open->inputs : 0;
        if ((unsigned int)__builtin_popcountll(used) < all->input_count) {
            /* The lowest, so that few buffers pass through the CPU's cache. */
            all->current_input = (unsigned int)__builtin_ctzll(~used);
            break;
        }
        if ((unsigned int)__builtin_popcountll(queued) < all->input_count / 2)
            queue_all_jobs(all);
        all->pace.content.held = true;
        nc_pages_nap(all, &all->progressed, STATE_DELAY_NS);
    }
    return unlock(all) == NC_ERR_OK ? all->input + all->current_input * INPUT_BYTES : NULL;
}

/* Needs the lock. */
static bool has_room(struct lanes *all)
{
    uint64_t flying = all->queued_bytes - all->landed_bytes, open = 0;

    if (all->closing_in && all->travelling_bytes > all->windows.wire_bytes) {
        all->pace.wire.held = true;
        return false;
    }
    for (unsigned int i = 0; i <= all->count; i++)
        open += all->lane[i].open != NULL ? content_bytes(&all->lane[i], all->lane[i].open) : 0;
    if (flying + open <= all->windows.content_bytes)
        return state_lane(all)->queued < MAX_STATE_JOBS;
    if (flying <= open)
        queue_all_jobs(all);
    return false;
}

int nc_pages_wait_for_room(struct lanes *all)
{
    uint64_t job_bytes = all->batch_bytes;

    if (state_lane(all)->open != NULL && now_ns() - all->state_since_ns > STATE_DELAY_NS)
        (void)nc_pages_flush(all);
    (void)pthread_mutex_lock(&all->lock);
    all->closing_in =
        all->round > 0 || (all->next_page > 0 && all->next_page + CLOSING_IN_PAGES > all->pages);
    while (nc_pages_poll(all) && !has_room(all)) {
        all->pace.content.held = true;
        nc_pages_nap(all, &all->progressed, all->windows.poll_ns);
    }
    job_bytes = least(job_bytes, all->windows.content_bytes / 4);
    if (all->terms->limit > 0)
        job_bytes = least(job_bytes, all->terms->limit / LIMITED_JOBS_PER_SECOND);
    all->job_pages = least(job_bytes / MAX_PAGE_BYTES, MAX_JOB_PAGES);
    if (all->job_pages < MIN_JOB_PAGES)
        all->job_pages = MIN_JOB_PAGES;
    return unlock(all);
}

/* --- The state lane --------------------------------------------------------------------------- */

/* Return the open state job, with room for an instruction; NULL after an error. */
static struct job *state_job(struct lanes *all, size_t *ret_room)
{
    const size_t size = least(STATE_JOB_BYTES, all->batch_bytes - MAX_BARRIER_BYTES);
    struct lane *lane = state_lane(all);

    if (lane->open != NULL && lane->open->count + 5 >= size && nc_pages_flush(all) != NC_ERR_OK)
        return NULL;
    if (lane->open == NULL) {
        if (open_job(lane, size) == NULL)
            return NULL;
        all->for_qemu = SIZE_MAX;
        all->state_since_ns = now_ns();
    }
    *ret_room = size - lane->open->count - 5;
    return lane->open;
}

static void add_state_instruction(struct job *job, enum instruction kind, uint32_t number)
{
    uint8_t *place = (uint8_t *)job->records + job->count;

    *place = (uint8_t)kind;
    store32(place + 1, number);
    job->count += 5;
}

int nc_pages_forward(struct lanes *all, const uint8_t *data, size_t size)
{
    COUNT(all->counts->passed_bytes, size);
    while (size > 0) {
        size_t part = 0;
        struct job *job = state_job(all, &part);
        uint8_t *plain;

        if (job == NULL)
            return NC_ERR_CLOSED;
        if (all->for_qemu == SIZE_MAX) {
            all->for_qemu = job->count;
            add_state_instruction(job, FOR_QEMU, 0);
        }
        part = least(part, size);
        plain = (uint8_t *)job->records;
        store32(plain + all->for_qemu + 1, load32(plain + all->for_qemu + 1) + (uint32_t)part);
        memcpy(plain + job->count, data, part);
        job->count += part;
        data += part;
        size -= part;
    }
    return NC_ERR_OK;
}

int nc_pages_replay(struct lanes *all, uint32_t page)
{
    size_t room;
    struct job *job = state_job(all, &room);

    if (job == NULL)
        return NC_ERR_CLOSED;
    add_state_instruction(job, AGAIN, page);
    all->for_qemu = SIZE_MAX;
    return NC_ERR_OK;
}

/* --- Pages ------------------------------------------------------------------------------------ */

int nc_pages_set_ram_size(struct lanes *all, uint64_t size, struct nc_err *err)
{
    uint8_t plain[9 + NC_PAGES_IMAGES * (2 + NC_CRYPTO_KEY_BYTES)] = {SIZE};
    uint8_t *end = plain + 9;
    /* Beyond a lane's share of RAM a cache is of no use; it may have one region more than others.
     */
    uint64_t budget = least(all->terms->budget / all->count,
                            size / all->count + (uint64_t)REGION_PAGES * NC_PAGES_PAGE);
    uint64_t first_pass = budget / FIRST_PASS_DIVISOR;

    if (all->sent != NULL || size / NC_PAGES_PAGE > UINT32_MAX - REGION_PAGES)
        return nc_err_set(err, NC_ERR_PROTOCOL, 0,
                          "duplicate or invalid RAM size in the migration stream");
    all->pages = size / NC_PAGES_PAGE;
    all->sent = calloc(all->pages + 1, sizeof *all->sent);
    all->slot_of = calloc(all->pages + 1, sizeof *all->slot_of);
    if (all->sent == NULL || all->slot_of == NULL)
        return nc_err_set(err, NC_ERR_MEMORY, 0, "out of memory for page states");
    if (first_pass < FIRST_PASS_MIN_BYTES / all->count)
        first_pass = FIRST_PASS_MIN_BYTES / all->count;
    for (unsigned int i = 0; i < all->count; i++) {
        all->lane[i].coder.sent = all->sent;
        nc_pages_cache_open(&all->lane[i].coder.cache, all->slot_of, budget, first_pass);
    }
    store64(plain + 1, size);
    for (int i = 0; i < NC_PAGES_IMAGES; i++) {
        if (all->indexes[i] == NULL)
            continue;
        *end++ = KEY;
        *end++ = (uint8_t)i;
        end = mempcpy(end, nc_pages_index_key(all->indexes[i]), NC_CRYPTO_KEY_BYTES);
    }
    return nc_pages_broadcast(all, plain, (size_t)(end - plain));
}

static int count_flights(struct lanes *all, unsigned int *ret_count)
{
    (void)pthread_mutex_lock(&all->lock);
    (void)nc_pages_poll(all);
    *ret_count = 0;
    for (unsigned int i = 0; i < all->count; i++)
        *ret_count += all->wires[i].flight_count;
    return unlock(all);
}

/* The kernel's clearing of new memory can cost more than all copying, and QEMU takes a while to
 * start its dirty log. Zeroing one page allocates its huge page, and changes no content. */
bool nc_pages_allocate_ahead(struct lanes *all)
{
    const uint64_t size = all->terms->ram.size;
    const unsigned int lane = (unsigned int)(all->allocation_steps % all->count);
    uint64_t region = (all->allocation_steps - lane) * ALLOCATION_STEP_REGIONS + lane;
    uint8_t plain[9 + 5 * ALLOCATION_STEP_REGIONS] = {SIZE};
    uint8_t *end = plain + 9;
    unsigned int flights;

    if (all->socket >= 0 || region * REGION_PAGES >= size / NC_PAGES_PAGE ||
        count_flights(all, &flights) != NC_ERR_OK)
        return false;
    if (flights > 0)
        return true;
    all->allocation_steps++;
    store64(plain + 1, size);
    for (int i = 0; i < ALLOCATION_STEP_REGIONS; i++, region += all->count) {
        if (!nc_pages_survey_is_used(&all->survey, sample_of_region(region)))
            continue;
        *end = ZERO;
        store32(end + 1, (uint32_t)sample_of_region(region));
        end += 5;
    }
    return end == plain + 9 ||
           nc_pages_announce(all, &all->wires[lane], plain, (size_t)(end - plain)) == NC_ERR_OK;
}

/* The time in which QEMU prepared says nothing about the link. */
static void start_clock(struct lanes *all)
{
    (void)pthread_mutex_lock(&all->lock);
    nc_pages_pace_open(&all->pace, all->count, usable_cpus(), all->terms, now_ns());
    (void)pthread_mutex_unlock(&all->lock);
}

int nc_pages_put_page(struct lanes *all, struct page_record record)
{
    struct lane *lane;
    struct job *job;

    if (all->next_page == 0)
        start_clock(all);
    all->round += record.page < all->next_page;
    all->next_page = (uint64_t)record.page + 1;
    if (all->round == 0 && record.content == NULL && record.fill == 0) {
        all->skipped_pages++; /* the destination's RAM starts as zeros */
        return NC_ERR_OK;
    }
    lane = &all->lane[record.page / REGION_PAGES % all->count];
    job = lane->open != NULL ? lane->open : open_job(lane, MAX_JOB_PAGES * sizeof record);
    if (job == NULL)
        return NC_ERR_CLOSED;
    if (job->count == 0)
        job->recurs = all->round > 0 || nc_pages_survey_writes(&all->survey, now_ns());
    job->records[job->count++] = record;
    if (record.content != NULL)
        job->inputs |= (uint64_t)1 << all->current_input;
    /* At the end of a region, the lane's next page is far off. */
    if (job->count < (all->next_page % REGION_PAGES == 0 ? all->job_pages / 2 : all->job_pages))
        return NC_ERR_OK;
    (void)pthread_mutex_lock(&all->lock);
    queue_job(lane);
    return unlock(all);
}

/* --- Open and close --------------------------------------------------------------------------- */

static void init_lanes(struct lanes *all, const struct nc_pages_wires *wires)
{
    pthread_condattr_t monotonic;

    (void)pthread_condattr_init(&monotonic);
    (void)pthread_condattr_setclock(&monotonic, CLOCK_MONOTONIC);
    (void)pthread_mutex_init(&all->lock, NULL);
    (void)pthread_cond_init(&all->progressed, &monotonic);
    all->socket = wires->socket;
    all->count = (unsigned int)wires->lanes;
    all->wire_count = all->socket >= 0 ? 1 : all->count + 1;
    all->batch_bytes = BATCH_BYTES - BATCH_HEADER_BYTES;
    for (unsigned int i = 0; i < all->wire_count; i++) {
        struct wire *wire = &all->wires[i];

        (void)pthread_mutex_init(&wire->writing, NULL);
        if (all->socket >= 0)
            continue;
        wire->handover = i < all->count ? wires->pages[i] : wires->state;
        all->batch_bytes =
            least(all->batch_bytes, nc_handover_buffer_bytes(wire->handover) - BATCH_HEADER_BYTES);
    }
    for (unsigned int i = 0; i <= all->count; i++) {
        all->lane[i].all = all;
        all->lane[i].wire = &all->wires[i % all->wire_count];
        all->lane[i].coder.indexes = all->indexes;
        (void)pthread_cond_init(&all->lane[i].has_work, &monotonic);
    }
    (void)pthread_condattr_destroy(&monotonic);
    nc_pages_pace_open(&all->pace, all->count, usable_cpus(), all->terms, now_ns());
}

static int start_lane(struct lane *lane, struct nc_err *err)
{
    struct lanes *all = lane->all;
    int code = nc_codec_open(&lane->codec, err);

    if (code != NC_ERR_OK)
        return code;
    for (int i = 0; i < NC_PAGES_IMAGES; i++)
        if (all->indexes[i] != NULL)
            (void)nc_pages_tagger_open(nc_pages_index_key(all->indexes[i]), &lane->coder.taggers[i],
                                       NULL);
    lane->plain = malloc(BATCH_BYTES);
    lane->coded = all->socket >= 0 ? malloc(BATCH_BYTES) : NULL;
    if (lane->plain == NULL || (all->socket >= 0 && lane->coded == NULL) ||
        pthread_create(&lane->thread, NULL, nc_pages_run_lane, lane) != 0)
        return nc_err_set(err, NC_ERR_MEMORY, 0, "cannot start a thread for coding pages");
    all->started++;
    return NC_ERR_OK;
}

int nc_pages_lanes_open(const struct nc_pages_wires *wires, const struct nc_pages_terms *terms,
                        const struct nc_pages_images *images, struct nc_pages_counts *counts,
                        struct lanes **ret_lanes, struct nc_err *err)
{
    struct lanes *all;
    int code = NC_ERR_OK;

    *ret_lanes = NULL;
    if (wires->lanes < 1 || wires->lanes > NC_PAGES_LANES)
        return nc_err_set(err, NC_ERR_INVALID, 0, "invalid number of lanes: %d", wires->lanes);
    *ret_lanes = all = calloc(1, sizeof *all);
    if (all == NULL)
        return nc_err_set(err, NC_ERR_MEMORY, 0, "out of memory for the migration stream");
    all->terms = terms;
    all->images = images;
    all->counts = counts;
    all->survey.ram = &terms->ram;
    init_lanes(all, wires);
    if (all->batch_bytes < MIN_JOB_PAGES * MAX_PAGE_BYTES)
        return nc_err_set(err, NC_ERR_INVALID, 0, "the link's buffers are too small for pages");
    /* A region for each lane, and one that is being read. */
    all->input_count = (unsigned int)least(
        (all->count + 1) * (REGION_PAGES * NC_PAGES_PAGE / INPUT_BYTES), MAX_INPUTS);
    all->input = mmap(NULL, all->input_count * INPUT_BYTES, PROT_READ | PROT_WRITE,
                      MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    if (all->input == MAP_FAILED) {
        all->input = NULL;
        return nc_err_set(err, NC_ERR_MEMORY, 0, "out of memory for the migration stream");
    }
    (void)madvise(all->input, all->input_count * INPUT_BYTES, MADV_HUGEPAGE);
    /* An unreadable index only loses the savings; the migration proceeds. */
    for (int i = 0; i < images->count; i++)
        (void)nc_pages_index_open(images->files[i], &all->indexes[i], NULL);
    while (code == NC_ERR_OK && all->started <= all->count)
        code = start_lane(&all->lane[all->started], err);
    return code;
}

static void free_lane(struct lane *lane)
{
    while (lane->first != NULL) {
        struct job *job = lane->first;

        lane->first = job->next;
        free(job);
    }
    free(lane->open);
    for (int i = 0; i < NC_PAGES_IMAGES; i++)
        nc_aead_close(lane->coder.taggers[i]);
    nc_pages_cache_close(&lane->coder.cache);
    nc_codec_close(lane->codec);
    free(lane->plain);
    free(lane->coded);
    (void)pthread_cond_destroy(&lane->has_work);
}

int nc_pages_lanes_close(struct lanes *all, struct nc_err *err)
{
    int code;

    if (all == NULL)
        return NC_ERR_OK;
    (void)pthread_mutex_lock(&all->lock);
    all->closing = true;
    for (unsigned int i = 0; i <= all->count; i++)
        (void)pthread_cond_signal(&all->lane[i].has_work);
    (void)pthread_mutex_unlock(&all->lock);
    for (unsigned int i = 0; i < all->started; i++)
        (void)pthread_join(all->lane[i].thread, NULL);
    code = all->failure.code;
    if (code != NC_ERR_OK)
        *err = all->failure;
    for (unsigned int i = 0; i < all->wire_count; i++) {
        if (all->wires[i].handover != NULL && code == NC_ERR_OK)
            nc_handover_finish(all->wires[i].handover);
        (void)pthread_mutex_destroy(&all->wires[i].writing);
    }
    for (unsigned int i = 0; i <= all->count; i++)
        free_lane(&all->lane[i]);
    for (int i = 0; i < NC_PAGES_IMAGES; i++)
        nc_pages_index_close(all->indexes[i]);
    if (all->input != NULL)
        (void)munmap(all->input, all->input_count * INPUT_BYTES);
    free(all->sent);
    free(all->slot_of);
    (void)pthread_cond_destroy(&all->progressed);
    (void)pthread_mutex_destroy(&all->lock);
    free(all);
    return code;
}
