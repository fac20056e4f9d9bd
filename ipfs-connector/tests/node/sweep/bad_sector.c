// Makes one sector of one file unreadable until it is written again, as on a real disk. Load it with LD_PRELOAD.
// BAD_SECTOR_FILE names a file with the inode number and the offset of the sector. Without that file, all is well.

#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

#define SECTOR_BYTES 512

// Returns the offset of the bad sector in a file, or -1.
static off_t bad_offset(int file) {
    struct stat status;
    if (fstat(file, &status) != 0 || !S_ISREG(status.st_mode)) return -1;
    int marker = open(getenv("BAD_SECTOR_FILE"), O_RDONLY | O_CLOEXEC);
    if (marker < 0) return -1;
    char text[64] = {0};
    syscall(SYS_read, marker, text, sizeof text - 1);
    close(marker);
    char *rest;
    ino_t inode = strtoull(text, &rest, 10);
    return inode == status.st_ino ? strtoll(rest, NULL, 10) : -1;
}

// Like the kernel, this returns what lies before the bad sector, and fails only if there is nothing.
ssize_t pread64(int file, void *buffer, size_t bytes, off_t offset) {
    off_t bad = bad_offset(file);
    if (bad >= 0 && offset < bad + SECTOR_BYTES && bad < offset + (off_t)bytes) {
        if (offset >= bad) {
            errno = EIO;
            return -1;
        }
        bytes = bad - offset;
    }
    return syscall(SYS_pread64, file, buffer, bytes, offset);
}

ssize_t pread(int file, void *buffer, size_t bytes, off_t offset) {
    return pread64(file, buffer, bytes, offset);
}

ssize_t read(int file, void *buffer, size_t bytes) {
    if (bad_offset(file) < 0) return syscall(SYS_read, file, buffer, bytes);
    ssize_t length = pread64(file, buffer, bytes, lseek(file, 0, SEEK_CUR));
    if (length > 0) lseek(file, length, SEEK_CUR);
    return length;
}

ssize_t pwrite64(int file, const void *buffer, size_t bytes, off_t offset) {
    off_t bad = bad_offset(file);
    if (bad >= offset && bad + SECTOR_BYTES <= offset + (off_t)bytes) unlink(getenv("BAD_SECTOR_FILE"));
    return syscall(SYS_pwrite64, file, buffer, bytes, offset);
}
