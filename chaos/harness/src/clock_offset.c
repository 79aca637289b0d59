/*
 * Shifts the wall clock of the process that loads this library (LD_PRELOAD) by a number of seconds, which it reads
 * from the first 8 bytes of the file in CHAOS_CLOCK_OFFSET. The file may change at any time. Monotonic clocks stay
 * unchanged.
 *
 * Programs read clocks through the vDSO, a library that the kernel maps into every process, and some of them do not
 * call the C library for it. So this library overwrites the vDSO's function with a jump to its own.
 */
#define _GNU_SOURCE
#include <elf.h>
#include <fcntl.h>
#include <link.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/auxv.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

#if defined(__x86_64__)
#define VDSO_FUNCTION "__vdso_clock_gettime"
/* movabs rax, ADDRESS; jmp rax */
static const unsigned char jump[] = {0x48, 0xb8, 0, 0, 0, 0, 0, 0, 0, 0, 0xff, 0xe0};
#define ADDRESS_AT 2
#elif defined(__aarch64__)
#define VDSO_FUNCTION "__kernel_clock_gettime"
/* ldr x16, ADDRESS; br x16 */
static const unsigned char jump[] = {0x50, 0, 0, 0x58, 0, 2, 0x1f, 0xd6, 0, 0, 0, 0, 0, 0, 0, 0};
#define ADDRESS_AT 8
#else
#error "add the jump instruction of this processor"
#endif

static const volatile int64_t *seconds;

static int shifted_clock_gettime(clockid_t clock, struct timespec *time)
{
    long result = syscall(SYS_clock_gettime, clock, time);
    if (result == 0 && (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE))
        time->tv_sec += *seconds;
    return (int)result;
}

/* Returns the address of the vDSO's function, or 0. */
static uintptr_t find_function(void)
{
    uintptr_t vdso = getauxval(AT_SYSINFO_EHDR), base = vdso;
    const ElfW(Ehdr) *file = (const void *)vdso;
    const ElfW(Phdr) *segment;
    const ElfW(Dyn) *entry = NULL;
    const ElfW(Sym) *symbol = NULL;
    const char *names = NULL;
    int index;
    if (vdso == 0)
        return 0;
    segment = (const void *)(vdso + file->e_phoff);
    for (index = 0; index < file->e_phnum; index++) {
        if (segment[index].p_type == PT_LOAD)
            base = vdso + segment[index].p_offset - segment[index].p_vaddr;
        if (segment[index].p_type == PT_DYNAMIC)
            entry = (const void *)(vdso + segment[index].p_offset);
    }
    for (; entry != NULL && entry->d_tag != DT_NULL; entry++) {
        if (entry->d_tag == DT_SYMTAB)
            symbol = (const void *)(base + entry->d_un.d_ptr);
        if (entry->d_tag == DT_STRTAB)
            names = (const void *)(base + entry->d_un.d_ptr);
    }
    /* The names follow the symbols. */
    for (; symbol != NULL && (const char *)symbol < names; symbol++)
        if (symbol->st_shndx != SHN_UNDEF && strcmp(names + symbol->st_name, VDSO_FUNCTION) == 0)
            return base + symbol->st_value;
    return 0;
}

__attribute__((constructor)) static void shift_clock(void)
{
    const char *name = getenv("CHAOS_CLOCK_OFFSET");
    int file = name == NULL ? -1 : open(name, O_RDONLY | O_CLOEXEC);
    int memory = open("/proc/self/mem", O_RDWR | O_CLOEXEC);
    uintptr_t function = find_function(), target = (uintptr_t)shifted_clock_gettime;
    unsigned char code[sizeof jump];
    void *mapped = MAP_FAILED;
    if (file >= 0)
        mapped = mmap(NULL, sizeof *seconds, PROT_READ, MAP_SHARED, file, 0);
    if (mapped != MAP_FAILED && function != 0) {
        seconds = mapped;
        memcpy(code, jump, sizeof code);
        memcpy(code + ADDRESS_AT, &target, sizeof target);
        if (pwrite(memory, code, sizeof code, (off_t)function) != (ssize_t)sizeof code)
            perror("shift the clock");
        __builtin___clear_cache((char *)function, (char *)function + sizeof code);
    }
    close(file);
    close(memory);
}
