struct nc_pages_counts {
    uint64_t stream_bytes;
    uint64_t wire_bytes;
    uint64_t zero_pages;
    uint64_t whole_pages;
    uint64_t changed_pages;
    uint64_t equal_pages;
    uint64_t passed_bytes;
    uint64_t resent_bytes;
    uint64_t made_batches;
    uint64_t written_batches;
    uint64_t found_pages;
    uint64_t resent_pages;
    uint64_t resent_wire_bytes;
};

struct nc_pages_images {
    int count;
    int files[8];
    uint64_t read_pages;
    int damaged;
};

struct nc_pages_terms {
    uint64_t budget;
    uint64_t limit;
};
int nc_pages_send(int from, int to, const struct nc_pages_terms *terms,
                  const struct nc_pages_images *images, struct nc_pages_counts *counts,
                  struct nc_err *err);
int nc_pages_receive(int from, int to, uint8_t *memory, uint64_t size,
                     struct nc_pages_images *images, struct nc_pages_counts *counts,
                     struct nc_err *err);
int nc_pages_index(int socket, const uint64_t *ranges, size_t count, int file, struct nc_err *err);
