/* Applies one rule of gVisor: F_GETLK reports no OFD read lock, and F_OFD_GETLK reports no POSIX read lock. They still conflict. */
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdarg.h>
#include <sys/syscall.h>
#include <unistd.h>

int fcntl(int descriptor, int command, ...) {
    va_list arguments;
    va_start(arguments, command);
    struct flock *lock = va_arg(arguments, struct flock *);
    va_end(arguments);
    int result = syscall(SYS_fcntl, descriptor, command, lock);
    if (result == 0 && (command == F_GETLK || command == F_OFD_GETLK) && lock->l_type == F_RDLCK) {
        int is_ofd_lock = lock->l_pid == -1;
        if (is_ofd_lock != (command == F_OFD_GETLK)) lock->l_type = F_UNLCK;
    }
    return result;
}

int fcntl64(int, int, ...) __attribute__((alias("fcntl")));
