// Gives the thread of the search index no processor time while the file STARVED_INDEX_FILE exists, as a busy machine
// does. The thread stops where it waits for events, so it holds no lock. Load this with LD_PRELOAD.

#define _GNU_SOURCE
#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/prctl.h>
#include <unistd.h>

static void wait_while_starved(void) {
    char thread[16] = "";
    prctl(PR_GET_NAME, thread);
    const char *marker = getenv("STARVED_INDEX_FILE");
    while (strcmp(thread, "index") == 0 && marker != NULL && access(marker, F_OK) == 0) {
        usleep(20000);
    }
}

int epoll_wait(int epoll, struct epoll_event *events, int capacity, int timeout) {
    int count = epoll_pwait(epoll, events, capacity, timeout, NULL);
    if (count >= 0) {
        wait_while_starved();
    }
    return count;
}
