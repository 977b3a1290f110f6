/*
 * Preloaded, this delays every fsync() and fdatasync() of a process.
 *
 * The file SYNC_DELAY_FILE holds the delay in milliseconds. It is read again during
 * the wait, so that a test can release a sync that hangs. Each sync that is delayed
 * first appends one byte to the file SYNC_COUNT_FILE. See disks.py for the other side.
 */
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

#define STEP_MS 10

static long delay_ms(void)
{
    const char *path = getenv("SYNC_DELAY_FILE");
    FILE *file = path == NULL ? NULL : fopen(path, "re");
    long delay = 0;

    if (file == NULL)
        return 0;
    if (fscanf(file, "%ld", &delay) != 1)
        delay = 0;
    fclose(file);
    return delay;
}

static void count_sync(void)
{
    int file = open(getenv("SYNC_COUNT_FILE"), O_WRONLY | O_APPEND | O_CLOEXEC);

    if (file < 0 || write(file, ".", 1) != 1)
        abort();
    close(file);
}

static void delay_sync(void)
{
    const struct timespec step = {0, STEP_MS * 1000000L};

    for (long waited = 0; waited < delay_ms(); waited += STEP_MS) {
        if (waited == 0)
            count_sync();
        nanosleep(&step, NULL);
    }
}

int fsync(int descriptor)
{
    delay_sync();
    return syscall(SYS_fsync, descriptor);
}

int fdatasync(int descriptor)
{
    delay_sync();
    return syscall(SYS_fdatasync, descriptor);
}
