/* Runs host.toml with libwoodward, and exits with 0 if the tree becomes ready. */

#include <stdio.h>
#include <woodward.h>

int main(void) {
  char error[500] = "the tree did not become ready";
  woodward_host *host = woodward_host_read("host.toml", error, sizeof error);
  if (!host || woodward_host_start(host, error, sizeof error) != 0 || woodward_host_ready(host, 120) != 1) {
    fprintf(stderr, "%s\n", error);
    return 1;
  }
  woodward_host_free(host);
  return 0;
}
