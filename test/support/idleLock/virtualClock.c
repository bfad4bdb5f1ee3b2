/* Loaded before a server's own libraries: its clocks show the microseconds in CLOCK_FILE. */
#include <fcntl.h>
#include <stddef.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

/* The allocator reads the clock while it starts, so this must call nothing that allocates. */
static long long micros(void) {
  static volatile long long *now;
  if (now == NULL) {
    long file = syscall(SYS_openat, AT_FDCWD, CLOCK_FILE, O_RDONLY);
    now = (void *)syscall(SYS_mmap, 0, sizeof(long long), PROT_READ, MAP_SHARED, file, 0);
  }
  return *now;
}

int gettimeofday(struct timeval *restrict now, void *restrict zone) {
  long long at = micros();
  now->tv_sec = at / 1000000;
  now->tv_usec = at % 1000000;
  return 0;
}

int clock_gettime(clockid_t clock, struct timespec *now) {
  if (!STOPS_MONOTONIC && clock != CLOCK_REALTIME && clock != CLOCK_REALTIME_COARSE) {
    return syscall(SYS_clock_gettime, clock, now);
  }
  long long at = micros();
  now->tv_sec = at / 1000000;
  now->tv_nsec = at % 1000000 * 1000;
  return 0;
}

time_t time(time_t *now) {
  time_t seconds = micros() / 1000000;
  if (now != NULL) *now = seconds;
  return seconds;
}
