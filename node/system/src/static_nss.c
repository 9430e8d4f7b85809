/* Keeps a statically linked program from loading the plugins that /etc/nsswitch.conf names.
 *
 * A plugin brings the system's shared C library into the process, next to the linked one, and the program may crash. One
 * such plugin is `myhostname`, which many distributions enable. This constructor restricts lookups to the sources that
 * glibc has built in, so it also covers lookups made by our dependencies. */

#include <nss.h>
#include <stdlib.h>

#if !__GLIBC_PREREQ(2, 34)
#error "a static build needs glibc 2.34 or later, which has the NSS sources `files` and `dns` built in"
#endif

__attribute__((constructor)) static void use_built_in_sources(void) {
  /* The calls fail only if there is no memory. */
  if (__nss_configure_lookup("hosts", "files dns") || __nss_configure_lookup("services", "files") ||
      __nss_configure_lookup("passwd", "files") || __nss_configure_lookup("group", "files")) {
    abort();
  }
}
