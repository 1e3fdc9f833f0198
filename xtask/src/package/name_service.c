/* Linked into the static binary. Its glibc would load the shared modules that /etc/nsswitch.conf names. Those belong to
 * the host's glibc, and can crash the process, so this selects the built-in sources before main runs. */
#include <nss.h>

[[gnu::constructor]] static void use_built_in_sources(void) {
    __nss_configure_lookup("hosts", "files dns");
    __nss_configure_lookup("passwd", "files");
    __nss_configure_lookup("group", "files");
}
