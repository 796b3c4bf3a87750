// Preloaded into gwnode by tests: a clock that is wrong, a disk that is slow, and no getaddrinfo.
//   PHALANX_TEST_CLOCK_FILE  a file with the seconds that the clock is ahead
//   PHALANX_TEST_SYNC_FILE   a file with the milliseconds that every sync takes
//   PHALANX_TEST_FULL_FILE   while this file exists, the disk is full: files can't be written
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <time.h>
#include <unistd.h>

// Allocates nothing, because the allocator reads the clock too.
static long clock_ahead_s(void) {
  const char *path = getenv("PHALANX_TEST_CLOCK_FILE");
  char text[24] = {0};
  int file = path ? open(path, O_RDONLY | O_CLOEXEC) : -1;
  if (file < 0) return 0;
  ssize_t length = read(file, text, sizeof text - 1);
  close(file);
  return length > 0 ? atol(text) : 0;
}

int clock_gettime(clockid_t clock, struct timespec *now) {
  static int (*real)(clockid_t, struct timespec *);
  if (!real) real = (int (*)(clockid_t, struct timespec *))dlsym(RTLD_NEXT, "clock_gettime");
  int result = real(clock, now);
  if (result == 0 && clock == CLOCK_REALTIME) now->tv_sec += clock_ahead_s();
  return result;
}

// The static binaries of a release can crash in this function, so no code may call it.
int getaddrinfo(const char *host, const char *service, const void *hints, void *found) {
  fprintf(stderr, "getaddrinfo was called for %s\n", host ? host : service);
  abort();
}

static int is_full(int file) {
  const char *path = getenv("PHALANX_TEST_FULL_FILE");
  struct stat found;
  // The log goes to standard error, which is a file in tests.
  if (!path || file <= 2 || fstat(file, &found) || !S_ISREG(found.st_mode) || access(path, F_OK)) return 0;
  errno = ENOSPC;
  return 1;
}

ssize_t write(int file, const void *bytes, size_t count) {
  static ssize_t (*real)(int, const void *, size_t);
  if (!real) real = (ssize_t(*)(int, const void *, size_t))dlsym(RTLD_NEXT, "write");
  return is_full(file) ? -1 : real(file, bytes, count);
}

ssize_t pwrite64(int file, const void *bytes, size_t count, off64_t at) {
  static ssize_t (*real)(int, const void *, size_t, off64_t);
  if (!real) real = (ssize_t(*)(int, const void *, size_t, off64_t))dlsym(RTLD_NEXT, "pwrite64");
  return is_full(file) ? -1 : real(file, bytes, count, at);
}

static long sync_ms(void) {
  const char *path = getenv("PHALANX_TEST_SYNC_FILE");
  FILE *file = path ? fopen(path, "r") : NULL;
  long ms = 0;
  if (!file) return 0;
  if (fscanf(file, "%ld", &ms) != 1) ms = 0;
  fclose(file);
  return ms;
}

// Waits in steps, so that a shorter time also ends the syncs that are running.
static void wait_for_disk(void) {
  for (long waited = 0, left; (left = sync_ms() - waited) > 0; waited += 100) {
    struct timespec wait = {0, (left < 100 ? left : 100) * 1000000};
    nanosleep(&wait, NULL);
  }
}

int fsync(int file) {
  static int (*real)(int);
  if (!real) real = (int (*)(int))dlsym(RTLD_NEXT, "fsync");
  wait_for_disk();
  return real(file);
}

int fdatasync(int file) {
  static int (*real)(int);
  if (!real) real = (int (*)(int))dlsym(RTLD_NEXT, "fdatasync");
  wait_for_disk();
  return real(file);
}
