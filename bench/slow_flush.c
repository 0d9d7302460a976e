/* compare.py preloads this into the servers, so that each flush takes FLUSH_MICROS longer, as on a network disk. */
#include <sys/syscall.h>
#include <unistd.h>

int fsync(int descriptor) {
    usleep(FLUSH_MICROS);
    return syscall(SYS_fsync, descriptor);
}

int fdatasync(int descriptor) {
    usleep(FLUSH_MICROS);
    return syscall(SYS_fdatasync, descriptor);
}
