#include "state.h"

#include <fcntl.h>
#include <pthread.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#define SLOTS 16384 /* a power of two, well above the names that a test writes */

struct line {
    char name[NAME_SIZE];
    char text[TEXT_SIZE];
};

static struct line *lines[SLOTS];
static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static int file = -1;
static off_t done; /* bytes read so far, always whole lines */

static struct line **find(const char *name)
{
    unsigned hash = 2166136261u; /* FNV-1a */
    for (const char *c = name; *c; c++)
        hash = (hash ^ (unsigned char)*c) * 16777619u;
    for (unsigned slot = hash;; slot++) {
        struct line **line = &lines[slot % SLOTS];
        if (!*line || !strcmp((*line)->name, name))
            return line;
    }
}

static void keep(char *row)
{
    char *equals = strstr(row, " =");
    if (row[0] == '#' || !equals)
        return;
    *equals = '\0';
    const char *text = equals + 2 + strspn(equals + 2, " ");
    struct line **line = find(row);
    if (!*line)
        *line = calloc(1, sizeof **line);
    snprintf((*line)->name, NAME_SIZE, "%s", row);
    snprintf((*line)->text, TEXT_SIZE, "%s", text);
}

/* A last line that is not whole yet waits for the next time. */
static void refresh(void)
{
    struct stat about;
    const char *path = getenv("NVML_LIBRARY_STATE");
    if (file < 0 && path)
        file = open(path, O_RDWR | O_APPEND | O_CLOEXEC);
    if (file < 0 || fstat(file, &about) || about.st_size <= done)
        return;
    size_t size = (size_t)(about.st_size - done);
    char *fresh = malloc(size + 1);
    ssize_t count = pread(file, fresh, size, done);
    fresh[count > 0 ? count : 0] = '\0';
    char *row = fresh;
    for (char *end; (end = strchr(row, '\n')); row = end + 1) {
        *end = '\0';
        keep(row);
    }
    done += row - fresh;
    free(fresh);
}

#ifndef _WIN32
/* One process may load a thousand machines, one after another. */
__attribute__((destructor)) static void forget(void)
{
    if (!getenv("NVML_LIBRARY_UNLOADS"))
        return; /* at exit, other threads may still be in a call */
    for (unsigned slot = 0; slot < SLOTS; slot++)
        free(lines[slot]);
    close(file);
}
#endif

void state_refresh(void)
{
    pthread_mutex_lock(&lock);
    refresh();
    pthread_mutex_unlock(&lock);
}

static bool look(char text[TEXT_SIZE], const char *format, va_list arguments)
{
    char name[NAME_SIZE];
    vsnprintf(name, sizeof name, format, arguments);
    pthread_mutex_lock(&lock);
    const struct line *line = *find(name);
    bool is_there = line && line->text[0];
    if (is_there)
        memcpy(text, line->text, TEXT_SIZE);
    pthread_mutex_unlock(&lock);
    return is_there;
}

bool state_text(char text[TEXT_SIZE], const char *format, ...)
{
    va_list arguments;
    va_start(arguments, format);
    bool is_there = look(text, format, arguments);
    va_end(arguments);
    return is_there;
}

bool state_number(unsigned long long *number, const char *format, ...)
{
    char text[TEXT_SIZE];
    va_list arguments;
    va_start(arguments, format);
    bool is_there = look(text, format, arguments);
    va_end(arguments);
    if (is_there)
        *number = strtoull(text, NULL, 0);
    return is_there;
}

void state_set(unsigned long long number, const char *format, ...)
{
    char name[NAME_SIZE], row[NAME_SIZE + 32];
    va_list arguments;
    va_start(arguments, format);
    vsnprintf(name, sizeof name, format, arguments);
    va_end(arguments);
    int size = snprintf(row, sizeof row, "%s = %llu\n", name, number);
    pthread_mutex_lock(&lock);
    refresh();
    if (write(file, row, (size_t)size) != size)
        abort(); /* a test whose disk is full must not go on as if a limit were set */
    pthread_mutex_unlock(&lock);
}
