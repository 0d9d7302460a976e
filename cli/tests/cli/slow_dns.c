/* Delays each lookup of `localhost` by DELAY seconds, as a dead name server does. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <netdb.h>
#include <string.h>
#include <unistd.h>

int getaddrinfo(const char *name, const char *service, const struct addrinfo *hints, struct addrinfo **found) {
    __typeof__(getaddrinfo) *real = dlsym(RTLD_NEXT, "getaddrinfo");
    if (name && !strcmp(name, "localhost")) {
        sleep(DELAY);
        name = "127.0.0.1";
    }
    return real(name, service, hints, found);
}
