/* The library's state: a text file of `name = value` lines that anybody may append to at any time.
 *
 * The last line of a name holds; one without a value takes the name away. The file only grows, so a
 * look for news is one fstat, made once a call: a change is seen by the next call of every process,
 * and what a call costs is nearly that of its caller. */
#pragma once

#include <stdbool.h>
#include <stddef.h>

#define NAME_SIZE 128
#define TEXT_SIZE 256

/* Read what has been appended since the last time. */
void state_refresh(void);

/* Copy the value of a name, written as for printf; false if it has none. */
bool state_text(char text[TEXT_SIZE], const char *format, ...)
    __attribute__((format(printf, 2, 3)));

bool state_number(unsigned long long *number, const char *format, ...)
    __attribute__((format(printf, 2, 3)));

/* Append one line. */
void state_set(unsigned long long number, const char *format, ...)
    __attribute__((format(printf, 2, 3)));
