// Preloaded by test_read_confirmation.py. Subtracts the nanoseconds in the file that CLOCK_PAUSE_FILE names, a 64-bit integer, from
// CLOCK_BOOTTIME, as if a hypervisor had stopped that clock. The node calls the vDSO directly, so it gets a copy that points here.

#define _GNU_SOURCE
#include <dlfcn.h>
#include <elf.h>
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

// A symbol is an unsigned offset, so the copy must lie below this library.
#define LOW_ADDRESS ((void *)0x10000000)

static volatile int64_t *paused;
static char *copy;

static int stopped_clock(clockid_t clock, struct timespec *time) {
    int result = syscall(SYS_clock_gettime, clock, time);
    if (clock == CLOCK_BOOTTIME) {
        int64_t nanos = time->tv_sec * 1000000000 + time->tv_nsec - *paused;
        *time = (struct timespec){nanos / 1000000000, nanos % 1000000000};
    }
    return result;
}

static unsigned long real_getauxval(unsigned long type) {
    return ((unsigned long (*)(unsigned long))dlsym(RTLD_NEXT, "getauxval"))(type);
}

unsigned long getauxval(unsigned long type) {
    return type == AT_SYSINFO_EHDR && copy ? (unsigned long)copy : real_getauxval(type);
}

__attribute__((constructor)) static void install(void) {
    paused = mmap(NULL, sizeof *paused, PROT_READ, MAP_SHARED, open(getenv("CLOCK_PAUSE_FILE"), O_RDONLY), 0);
    Elf64_Ehdr *vdso = (Elf64_Ehdr *)real_getauxval(AT_SYSINFO_EHDR);
    size_t size = vdso->e_shoff + vdso->e_shnum * sizeof(Elf64_Shdr);
    copy = memcpy(mmap(LOW_ADDRESS, size, PROT_READ | PROT_WRITE | PROT_EXEC, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0), vdso, size);
    Elf64_Phdr *segments = (Elf64_Phdr *)(copy + vdso->e_phoff);
    for (Elf64_Phdr *segment = segments; segment < segments + vdso->e_phnum; segment++) {
        if (segment->p_type == PT_LOAD) segment->p_memsz = (char *)stopped_clock - copy + 1;
    }
    Elf64_Shdr *sections = (Elf64_Shdr *)(copy + vdso->e_shoff);
    for (Elf64_Shdr *table = sections; table < sections + vdso->e_shnum; table++) {
        if (table->sh_type != SHT_DYNSYM) continue;
        Elf64_Sym *symbols = (Elf64_Sym *)(copy + table->sh_offset);
        for (Elf64_Sym *symbol = symbols; symbol < symbols + table->sh_size / sizeof *symbol; symbol++) {
            const char *name = copy + sections[table->sh_link].sh_offset + symbol->st_name;
            if (strstr(name, "_clock_gettime")) symbol->st_value = (char *)stopped_clock - copy;
        }
    }
}
