# Builds the C client. `make install` uses the usual PREFIX, LIBDIR and DESTDIR. BUILD is the build directory.
PREFIX ?= /usr/local
LIBDIR ?= $(PREFIX)/lib
BUILD ?= build
CFLAGS ?= -O2 -g
CXXFLAGS ?= -O2 -g
VERSION = 0.11.0
SONAME = libwoodward-client.so.0

WARNINGS = -Wall -Wextra -Wpedantic
LIBRARIES = $(BUILD)/libwoodward-client.a $(BUILD)/$(SONAME)

all: $(LIBRARIES) $(BUILD)/woodward-client.pc

$(BUILD)/woodward-client.o: woodward-client.c woodward-client.h | $(BUILD)
	$(CC) -std=c99 $(WARNINGS) -fPIC $(CPPFLAGS) $(CFLAGS) -c -o $@ $<

$(BUILD)/libwoodward-client.a: $(BUILD)/woodward-client.o
	$(AR) rcs $@ $<

$(BUILD)/$(SONAME): $(BUILD)/woodward-client.o
	$(CC) -shared -Wl,-soname,$(SONAME) $(CFLAGS) $(LDFLAGS) -o $@ $<

# This file is written every time, because it contains the path where the library is installed.
$(BUILD)/woodward-client.pc: woodward-client.pc.in always | $(BUILD)
	sed 's|@PREFIX@|$(PREFIX)|; s|@LIBDIR@|$(LIBDIR)|; s|@VERSION@|$(VERSION)|' $< >$@

$(BUILD):
	mkdir -p $@

install: all
	install -d $(DESTDIR)$(PREFIX)/include $(DESTDIR)$(LIBDIR)/pkgconfig
	install -m 644 woodward-client.h $(DESTDIR)$(PREFIX)/include/
	install -m 644 $(BUILD)/libwoodward-client.a $(DESTDIR)$(LIBDIR)/
	install -m 755 $(BUILD)/$(SONAME) $(DESTDIR)$(LIBDIR)/
	ln -sf $(SONAME) $(DESTDIR)$(LIBDIR)/libwoodward-client.so
	install -m 644 $(BUILD)/woodward-client.pc $(DESTDIR)$(LIBDIR)/pkgconfig/

uninstall:
	rm -f $(DESTDIR)$(PREFIX)/include/woodward-client.h $(DESTDIR)$(LIBDIR)/pkgconfig/woodward-client.pc \
		$(DESTDIR)$(LIBDIR)/libwoodward-client.a $(DESTDIR)$(LIBDIR)/libwoodward-client.so $(DESTDIR)$(LIBDIR)/$(SONAME)

clean:
	rm -rf $(BUILD)

.PHONY: all install uninstall clean always
