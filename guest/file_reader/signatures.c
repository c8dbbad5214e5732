/* Names the content of a volume from its first 68 KiB. blkid would also read its end and more, and
 * each place costs a backup target a whole chunk. */
#include "reader.h"

#include <fcntl.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

enum { BTRFS_AT = 0x10000, EXT_AT = 1024, HEAD_BYTES = BTRFS_AT + 4096 };

#define MAGIC(file_system, offset, text) {file_system, offset, text, sizeof text - 1}

/* The first match wins. BitLocker To Go also looks like FAT, and ext4's magic is the weakest. */
static const struct {
    const char *file_system;
    size_t offset;
    const char *text;
    size_t length;
} magics[] = {
    MAGIC("luks", 0, "LUKS\xba\xbe"),
    MAGIC("raid", 0, "\xfc\x4e\x2b\xa9"),
    MAGIC("raid", 4096, "\xfc\x4e\x2b\xa9"),
    MAGIC("lvm", 0, "LABELONE"),
    MAGIC("lvm", 512, "LABELONE"),
    MAGIC("lvm", 1024, "LABELONE"),
    MAGIC("lvm", 1536, "LABELONE"),
    MAGIC("bitlocker", 3, "-FVE-FS-"),
    MAGIC("bitlocker", 424, "\x3b\xd6\x67\x49\x29\x2e\xd8\x4a\x83\x99\xf6\xa3\x39\xe3\xd0\x01"),
    MAGIC("refs", 3, "ReFS\0\0\0\0"),
    MAGIC("ntfs", 3, "NTFS    "),
    MAGIC("exfat", 3, "EXFAT   "),
    MAGIC("xfs", 0, "XFSB"),
    MAGIC("swap", 4086, "SWAPSPACE2"),
    MAGIC("swap", 4086, "S1SUSPEND"),
    MAGIC("btrfs", BTRFS_AT + 0x40, "_BHRfS_M"),
    MAGIC("fat", 82, "FAT32   "),
    MAGIC("fat", 54, "FAT"),
    MAGIC("ext4", EXT_AT + 0x38, "\x53\xef"),
};

static uint64_t number_at(const uint8_t *place, size_t length)
{
    uint64_t number = 0;
    memcpy(&number, place, length);
    return number;
}

static void copy_label(struct signature *found, const uint8_t *place, int length)
{
    snprintf(found->label, sizeof found->label, "%.*s", length, (const char *)place);
}

static void copy_fat_label(struct signature *found, const uint8_t *head)
{
    copy_label(found, head + (memcmp(head + 82, "FAT32", 5) ? 43 : 71), 11);
    for (size_t end = strlen(found->label); end && found->label[end - 1] == ' ';)
        found->label[--end] = '\0';
    if (strcmp(found->label, "NO NAME") == 0)
        found->label[0] = '\0';
}

static void copy_utf16_label(struct signature *found, const uint8_t *units, size_t count)
{
    char *out = found->label;
    for (size_t i = 0; i < count && out + 5 <= found->label + sizeof found->label; i++) {
        uint64_t code = number_at(units + 2 * i, 2);
        if (code >> 10 == 0x36 && i + 1 < count)
            code = 0x10000 + ((code & 0x3ff) << 10) + (number_at(units + 2 * ++i, 2) & 0x3ff);
        int following = (code >= 0x80) + (code >= 0x800) + (code >= 0x10000);
        static const uint8_t marks[] = {0, 0xc0, 0xe0, 0xf0};
        *out++ = (char)(marks[following] | code >> 6 * following);
        while (following--)
            *out++ = (char)(0x80 | (code >> 6 * following & 0x3f));
    }
    *out = '\0';
}

/* The label is an attribute of $Volume, the fourth record of the master file table. */
static void read_ntfs_label(struct signature *found, int fd, const uint8_t *head)
{
    enum { VOLUME_NAME = 0x60, ATTRIBUTE_HEADER = 24 };
    uint8_t record[1024];
    uint64_t sectors = head[13] > 128 ? 1ull << ((256 - head[13]) & 31) : head[13];
    uint64_t cluster = number_at(head + 11, 2) * sectors;
    uint64_t record_size = head[64] > 127 ? 1ull << ((256 - head[64]) & 31) : head[64] * cluster;
    uint64_t offset = number_at(head + 48, 8) * cluster + 3 * record_size;
    if (pread(fd, record, sizeof record, (off_t)offset) != sizeof record ||
        memcmp(record, "FILE", 4))
        return;
    /* On disk, the end of each sector is swapped for a sequence number. */
    uint64_t originals = number_at(record + 4, 2) + 2;
    if (originals + 4 > 510)
        return;
    memcpy(record + 510, record + originals, 2);
    memcpy(record + 1022, record + originals + 2, 2);
    for (uint64_t at = number_at(record + 20, 2); at + ATTRIBUTE_HEADER <= sizeof record;) {
        uint64_t length = number_at(record + at + 16, 4),
                 start = at + number_at(record + at + 20, 2);
        if (number_at(record + at, 4) == VOLUME_NAME && start + length <= sizeof record)
            copy_utf16_label(found, record + start, length / 2);
        uint64_t step = number_at(record + at + 4, 4);
        if (!step || number_at(record + at, 4) >= VOLUME_NAME)
            return;
        at += step;
    }
}

static void read_details(struct signature *found, int fd, const uint8_t *head)
{
    const char *type = found->file_system;
    if (strcmp(type, "ext4") == 0)
        copy_label(found, head + EXT_AT + 0x78, 16);
    else if (strcmp(type, "xfs") == 0)
        copy_label(found, head + 108, 12);
    else if (strcmp(type, "fat") == 0)
        copy_fat_label(found, head);
    else if (strcmp(type, "ntfs") == 0)
        read_ntfs_label(found, fd, head);
    else if (strcmp(type, "btrfs") == 0) {
        copy_label(found, head + BTRFS_AT + 0x12b, 256);
        memcpy(found->btrfs_uuid, head + BTRFS_AT + 0x20, sizeof found->btrfs_uuid);
        found->btrfs_devices = number_at(head + BTRFS_AT + 0x88, 8);
        found->btrfs_device = number_at(head + BTRFS_AT + 0xc9, 8);
    }
}

bool nc_signature_read(const char *device, struct signature *found)
{
    static uint8_t head[HEAD_BYTES];
    *found = (struct signature){.file_system = "unknown"};
    int fd = open(device, O_RDONLY | O_CLOEXEC);
    if (fd < 0)
        return false;
    posix_fadvise(fd, 0, 0, POSIX_FADV_RANDOM);
    memset(head, 0, sizeof head);
    bool is_read = pread(fd, head, sizeof head, 0) >= 0;
    for (size_t i = 0; is_read && i < COUNT(magics); i++)
        if (memcmp(head + magics[i].offset, magics[i].text, magics[i].length) == 0) {
            found->file_system = magics[i].file_system;
            read_details(found, fd, head);
            break;
        }
    close(fd);
    return is_read;
}
