/* Delays each lookup of `localhost` by DELAY seconds, as a dead name server does. With ONLY_FIRST, it delays only that many lookups. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <limits.h>
#include <netdb.h>
#include <string.h>
#include <unistd.h>

#ifndef ONLY_FIRST
#define ONLY_FIRST INT_MAX
#endif

int getaddrinfo(const char *name, const char *service, const struct addrinfo *hints, struct addrinfo **found) {
    static _Atomic int lookups;
    __typeof__(getaddrinfo) *real = dlsym(RTLD_NEXT, "getaddrinfo");
    if (name && !strcmp(name, "localhost")) {
        if (lookups++ < ONLY_FIRST) sleep(DELAY);
        name = "127.0.0.1";
    }
    return real(name, service, hints, found);
}
