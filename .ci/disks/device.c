// device IMAGE MOUNTPOINT LATENCY_US BYTES_PER_SECOND
//
// Shows the file IMAGE at the file MOUNTPOINT, with the speed of a cloud volume. A loop device on top of that is a slow
// block device, on which a real file system can run. A write ends when the latency is over and its bytes have passed
// the limit. Writes overlap, as on a volume. Reads share that limit, but have no latency, and flushes take no time. The
// program ends when it is unmounted.

#define _GNU_SOURCE
#define FUSE_USE_VERSION 31

#include <errno.h>
#include <fcntl.h>
#include <fuse.h>
#include <pthread.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/prctl.h>
#include <time.h>
#include <unistd.h>

static const int64_t SECOND_NS = 1000000000;

static int image;
static int64_t latency_ns;
static int64_t bytes_per_second;

// The time until which earlier reads and writes use up the bandwidth.
static int64_t busy_until_ns;
static pthread_mutex_t busy_lock = PTHREAD_MUTEX_INITIALIZER;

static int64_t later(int64_t first, int64_t second) {
    return first > second ? first : second;
}

// Queues a read or write behind all earlier ones, and returns when it will end.
static struct timespec schedule(size_t bytes, int64_t shortest_ns) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    int64_t now_ns = now.tv_sec * SECOND_NS + now.tv_nsec;

    pthread_mutex_lock(&busy_lock);
    busy_until_ns = later(busy_until_ns, now_ns) + (int64_t)bytes * SECOND_NS / bytes_per_second;
    int64_t end_ns = later(busy_until_ns, now_ns + shortest_ns);
    pthread_mutex_unlock(&busy_lock);
    return (struct timespec){.tv_sec = end_ns / SECOND_NS, .tv_nsec = end_ns % SECOND_NS};
}

// Returns the result of a read or write when its time is over.
static int finish(ssize_t count, struct timespec end) {
    if (count < 0) {
        return -errno;
    }
    while (clock_nanosleep(CLOCK_MONOTONIC, TIMER_ABSTIME, &end, NULL) == EINTR) {
    }
    return (int)count;
}

static int write_slowly(const char *path, const char *bytes, size_t length, off_t offset, struct fuse_file_info *file) {
    struct timespec end = schedule(length, latency_ns);
    return finish(pwrite(image, bytes, length, offset), end);
}

static int read_slowly(const char *path, char *bytes, size_t length, off_t offset, struct fuse_file_info *file) {
    struct timespec end = schedule(length, 0);
    return finish(pread(image, bytes, length, offset), end);
}

static int describe(const char *path, struct stat *attributes, struct fuse_file_info *file) {
    return fstat(image, attributes) < 0 ? -errno : 0;
}

static void *configure(struct fuse_conn_info *connection, struct fuse_config *config) {
    // By default, the kernel lets only twelve writes overlap, and asks for the attributes each second.
    connection->max_background = 64;
    connection->congestion_threshold = 64;
    config->attr_timeout = 1e6;
    return NULL;
}

int main(int count, char **arguments) {
    if (count != 5 || (bytes_per_second = atoll(arguments[4])) <= 0) {
        fputs("usage: device IMAGE MOUNTPOINT LATENCY_US BYTES_PER_SECOND\n", stderr);
        return 2;
    }
    latency_ns = 1000 * atoll(arguments[3]);
    image = open(arguments[1], O_RDWR);
    if (image < 0) {
        perror(arguments[1]);
        return 1;
    }
    // Timers would otherwise be up to 50 µs late.
    prctl(PR_SET_TIMERSLACK, 1);

    // Each write that is under way occupies a thread. The program goes into the background once the file is mounted.
    char *options[] = {arguments[0], arguments[2], "-o", "max_threads=64"};
    const struct fuse_operations operations = {
        .init = configure,
        .getattr = describe,
        .read = read_slowly,
        .write = write_slowly,
    };
    return fuse_main(sizeof options / sizeof *options, options, &operations, NULL);
}
