// Applies a rule of Windows to a process on Linux: a directory cannot be renamed while a file in it is open.

#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#define MAX_DESCRIPTORS 256

static int has_open_file(const char *path) {
    char directory[PATH_MAX];
    if (!realpath(path, directory)) {
        return 0;
    }
    size_t length = strlen(directory);

    for (int descriptor = 0; descriptor < MAX_DESCRIPTORS; descriptor++) {
        char link[32];
        char file[PATH_MAX] = {0};
        snprintf(link, sizeof link, "/proc/self/fd/%d", descriptor);
        if (readlink(link, file, sizeof file - 1) > 0 && strncmp(file, directory, length) == 0 && file[length] == '/') {
            return 1;
        }
    }
    return 0;
}

int rename(const char *from, const char *to) {
    if (has_open_file(from)) {
        errno = EACCES;
        return -1;
    }
    return renameat(AT_FDCWD, from, AT_FDCWD, to);
}
