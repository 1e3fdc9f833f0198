// A library that `cargo xtask bench cost` preloads into nodes under valgrind. It slows their clocks by SLOWDOWN, about
// as valgrind slows their work, so that timers fire as rarely for each request as they would at full speed.

#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <linux/filter.h>
#include <linux/futex.h>
#include <linux/seccomp.h>
#include <stddef.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <time.h>

static constexpr long SECOND = 1'000'000'000;
static constexpr unsigned GET_AUXV = 0x41555856;

// The contents of the file that the variable SLOW_CLOCK_FILE names, in nanoseconds.
static const volatile struct {
    // Monotonic time from which the clocks are slow. The benchmark lowers it once the node has started.
    long slow_from;
    // Wall-clock time at the monotonic time 0.
    long wall_offset;
} *settings;

static long (*next_syscall)(long, ...);
static int (*next_epoll_wait)(int, void *, int, int);

// Makes prctl(PR_GET_AUXV) fail. Its result describes valgrind's own process, and would crash the node.
static void hide_auxiliary_vector() {
    struct sock_filter rules[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_prctl, 0, 3),
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, args)),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, GET_AUXV, 0, 1),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ERRNO | EINVAL),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
    };
    struct sock_fprog program = {sizeof rules / sizeof *rules, rules};
    if (prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) || prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &program)) {
        abort();
    }
}

[[gnu::constructor]] static void initialise() {
    next_syscall = dlsym(RTLD_NEXT, "syscall");
    next_epoll_wait = dlsym(RTLD_NEXT, "epoll_wait");
    int file = open(getenv("SLOW_CLOCK_FILE"), O_RDONLY | O_CLOEXEC);
    settings = mmap(nullptr, sizeof *settings, PROT_READ, MAP_SHARED, file, 0);
    if (settings == MAP_FAILED) {
        abort();
    }
    hide_auxiliary_vector();
}

static long to_nanos(const struct timespec *time) {
    return time->tv_sec * SECOND + time->tv_nsec;
}

static struct timespec from_nanos(long nanos) {
    return (struct timespec){nanos / SECOND, nanos % SECOND};
}

static int read_clock(clockid_t clock, struct timespec *time) {
    if (clock != CLOCK_MONOTONIC && clock != CLOCK_REALTIME) {
        return next_syscall(SYS_clock_gettime, clock, time);
    }
    next_syscall(SYS_clock_gettime, CLOCK_MONOTONIC, time);
    long now = to_nanos(time), from = settings->slow_from;
    if (now > from) {
        now = from + (now - from) / SLOWDOWN;
    }
    *time = from_nanos(clock == CLOCK_REALTIME ? now + settings->wall_offset : now);
    return 0;
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    return read_clock(clock, time);
}

// rustix does not call the C library. Valgrind reads this name as: replace `*clock_gettime_via_syscall*` in the program.
int _vgr00000ZZ_NONE_ZaclockZugettimeZuviaZusyscallZa(clockid_t clock, struct timespec *time) {
    return read_clock(clock, time);
}

// The timers of the workers wait here.
int epoll_wait(int poll, void *events, int events_max, int timeout_ms) {
    if (settings->slow_from != LONG_MAX && timeout_ms > 0) {
        timeout_ms = timeout_ms < INT_MAX / SLOWDOWN ? timeout_ms * SLOWDOWN : INT_MAX;
    }
    return next_epoll_wait(poll, events, events_max, timeout_ms);
}

// The other threads wait on a futex, until a time of the slow clock.
long syscall(long number, long first, long operation, long third, const struct timespec *until, long fifth, long sixth) {
    struct timespec real;
    long from = settings->slow_from;
    if (number == SYS_futex && (operation & FUTEX_CMD_MASK) == FUTEX_WAIT_BITSET && until && to_nanos(until) > from) {
        real = from_nanos(from + (to_nanos(until) - from) * SLOWDOWN);
        until = &real;
    }
    return next_syscall(number, first, operation, third, until, fifth, sixth);
}
