/* The workload and the checker of benches/logs/throughput.
 *
 *   numbered-lines write COUNT BYTES BATCH GATE
 *       Waits for a byte from the FIFO named GATE, writes COUNT numbered lines of BYTES bytes to standard output, BATCH
 *       lines per write(2), and then sleeps until it is killed.
 *   numbered-lines check COUNT BYTES PREFIX
 *       Reads such lines from standard input, each after a prefix of PREFIX bytes. It prints the CLOCK_MONOTONIC time in
 *       nanoseconds when the last line arrives. At the end of the input it prints how many lines were lost, duplicated
 *       and out of order. Any other line, including a damaged one, is ignored, so a damaged line counts as lost.
 */
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

enum { DIGITS = 9, BUFFER = 1 << 20 };

/* Returns COUNT lines of BYTES bytes whose numbers have not been filled in yet. */
static char *blank_lines(long count, long bytes)
{
    char *lines = malloc(count * bytes);
    if (!lines) exit(1);
    memset(lines, 'x', count * bytes);
    for (long i = 1; i <= count; i++) lines[i * bytes - 1] = '\n';
    return lines;
}

static int write_lines(long count, long bytes, long batch, const char *gate)
{
    char *lines = blank_lines(batch, bytes), number[DIGITS], go;
    memset(number, '0', DIGITS);
    if (read(open(gate, O_RDONLY), &go, 1) != 1) return 1;
    for (long done = 0; done < count; done += batch) {
        if (batch > count - done) batch = count - done;
        for (long i = 0; i < batch; i++) {
            memcpy(lines + i * bytes, number, DIGITS);
            for (int digit = DIGITS - 1; digit >= 0 && ++number[digit] > '9'; digit--) number[digit] = '0';
        }
        for (long at = 0, n; at < batch * bytes; at += n)
            if ((n = write(1, lines + at, batch * bytes - at)) < 0) return 1;
    }
    for (;;) pause();
}

/* Returns the number of an intact line, or -1. */
static long number_of(const char *line, const char *blank, long bytes)
{
    long number = 0;
    for (int i = 0; i < DIGITS; i++) {
        if (line[i] < '0' || line[i] > '9') return -1;
        number = number * 10 + line[i] - '0';
    }
    return memcmp(line + DIGITS, blank + DIGITS, bytes - DIGITS) ? -1 : number;
}

static int check_lines(long count, long bytes, long prefix)
{
    static char buffer[BUFFER];
    char *blank = blank_lines(1, bytes), *seen = calloc(count, 1);
    long held = 0, n, highest = -1, found = 0, duplicated = 0, reordered = 0;
    if (!seen) return 1;
    while ((n = read(0, buffer + held, BUFFER - held)) > 0) {
        char *line = buffer, *end = buffer + held + n, *newline;
        for (; (newline = memchr(line, '\n', end - line)); line = newline + 1) {
            long number = newline + 1 - line == prefix + bytes ? number_of(line + prefix, blank, bytes) : -1;
            if (number < 0 || number >= count) continue;
            if (seen[number]) {
                duplicated++;
                continue;
            }
            seen[number] = 1;
            found++;
            if (number < highest) reordered++;
            else highest = number;
            if (number == count - 1) {
                struct timespec now;
                clock_gettime(CLOCK_MONOTONIC, &now);
                printf("%lld\n", now.tv_sec * 1000000000LL + now.tv_nsec);
                fflush(stdout);
            }
        }
        held = end - line == BUFFER ? 0 : end - line;
        memmove(buffer, line, held);
    }
    printf("%ld %ld %ld\n", count - found, duplicated, reordered);
    return n < 0;
}

int main(int argc, char **argv)
{
    if (argc == 6 && !strcmp(argv[1], "write")) return write_lines(atol(argv[2]), atol(argv[3]), atol(argv[4]), argv[5]);
    if (argc == 5 && !strcmp(argv[1], "check")) return check_lines(atol(argv[2]), atol(argv[3]), atol(argv[4]));
    return 2;
}
