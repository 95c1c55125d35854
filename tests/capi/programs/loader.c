/* Loads a plug-in, runs it and unloads it:  loader PLUGIN ARGUMENTS */
#include <dlfcn.h>
#include <stdio.h>

void note(const char *what);

int main(int count, char **arguments) {
  int (*run)(int, char **);
  note("loader");
  void *plugin = dlopen(arguments[1], RTLD_NOW);
  if (!plugin) return puts(dlerror()), 1;
  *(void **)&run = dlsym(plugin, "plugin_main");
  int status = run(count - 1, arguments + 1);
  return dlclose(plugin) || status;
}
