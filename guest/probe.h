/* What the parts of `probe` share. probe.c lists its commands. */
#ifndef PROBE_H
#define PROBE_H

#include <stddef.h>
#include <stdint.h>

enum { NS_PER_MS = 1000000 };

uint64_t now_ms(void);

/* Fill `words` with noise that follows from `seed` and `number` alone. */
void generate(uint64_t *words, size_t count, uint64_t seed, uint64_t number);

/* Replace the file `path` with one line, so that a reader never sees a part of it. */
void publish(const char *path, const char *format, ...) __attribute__((format(printf, 2, 3)));

/* Go on in the background. The caller's output ends here, which ends the agent's command. */
void detach(void);

int run_disk(char **arguments);
int run_journal(char **arguments);
int run_reflect(char **arguments);
int run_frames(char **arguments);
int run_echo(char **arguments);
int run_connect(char **arguments);
int run_link(char **arguments);

#endif
