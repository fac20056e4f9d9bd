// Asks the test before each write and each sync of a file below the folder POWER_CUT_FOLDER. Load it with LD_PRELOAD.
// The question is a letter and the path, on the socket `socket` in that folder. The answer is 0 or an error number.

#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <sys/un.h>
#include <unistd.h>

// Returns -1, and sets errno, if the call must fail.
static int ask(char letter, int file) {
    const char *folder = getenv("POWER_CUT_FOLDER");
    char link[64];
    char question[4096] = {letter};
    snprintf(link, sizeof link, "/proc/self/fd/%d", file);
    ssize_t length = readlink(link, question + 1, sizeof question - 2);
    if (length < 0 || strncmp(question + 1, folder, strlen(folder)) != 0) return 0;

    struct sockaddr_un address = {.sun_family = AF_UNIX};
    snprintf(address.sun_path, sizeof address.sun_path, "%s/socket", folder);
    int test = socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0);
    unsigned char answer = 0;
    if (connect(test, (struct sockaddr *)&address, sizeof address) == 0) {
        send(test, question, length + 1, MSG_NOSIGNAL);
        shutdown(test, SHUT_WR);
        recv(test, &answer, 1, 0);
    }
    close(test);
    errno = answer;
    return answer == 0 ? 0 : -1;
}

ssize_t pwrite64(int file, const void *buffer, size_t bytes, off_t offset) {
    return ask(offset == 0 ? 'h' : 'w', file) == 0 ? syscall(SYS_pwrite64, file, buffer, bytes, offset) : -1;
}

ssize_t pwrite(int file, const void *buffer, size_t bytes, off_t offset) {
    return pwrite64(file, buffer, bytes, offset);
}

// The test keeps what is durable, so the real disk need not.
int fsync(int file) {
    return ask('s', file);
}

// Only the store's own handle of the WAL is not open for reading.
int fdatasync(int file) {
    return ask((fcntl(file, F_GETFL) & O_ACCMODE) == O_WRONLY ? 'o' : 'd', file);
}
