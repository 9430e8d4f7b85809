/* Lets madsim run in a statically linked program. build-static.sh links this into the simulator with --wrap=dlsym.
 *
 * madsim replaces some functions of the C library, and finds the originals with dlsym(RTLD_NEXT, name). That fails
 * without a shared library. In the static glibc, each of these names is a weak alias, so the original remains available
 * under its internal name. */

#define _GNU_SOURCE
#include <dlfcn.h>
#include <string.h>

/* Only the addresses are used, so the signatures do not matter. */
typedef void function(void);
extern function __clock_gettime, __gethostname, __getrandom, __gettimeofday, __pthread_attr_init,
    __sched_getaffinity_new, __sysconf;

static const struct {
  const char *name;
  function *original;
} replaced[] = {
    {"clock_gettime", __clock_gettime},
    {"gethostname", __gethostname},
    {"getrandom", __getrandom},
    {"gettimeofday", __gettimeofday},
    {"pthread_attr_init", __pthread_attr_init},
    {"sched_getaffinity", __sched_getaffinity_new},
    {"sysconf", __sysconf},
};

void *__wrap_dlsym(void *handle, const char *name) {
  for (size_t n = 0; handle == RTLD_NEXT && n < sizeof replaced / sizeof *replaced; n++) {
    if (strcmp(name, replaced[n].name) == 0) {
      return (void *)replaced[n].original;
    }
  }
  return NULL;
}
