package main

// Built with cgo, Pebble takes its cache from malloc. That of glibc gives threads arenas of their own, each of which stays as large as it
// has ever been. So a cache of 128 MiB came to take 360, and nodes exceeded their limit. This has to run before the first thread begins.
//
// Memtables are mapped by themselves. In the arena, blocks would take a part of each one that is freed, and the next would not fit there.

/*
#include <stdlib.h>
#ifdef __GLIBC__
#include <malloc.h>
__attribute__((constructor)) static void useOneArena(void) {
	if (!getenv("MALLOC_ARENA_MAX")) mallopt(M_ARENA_MAX, 1);
	mallopt(M_MMAP_THRESHOLD, 4 << 20);
	mallopt(M_TRIM_THRESHOLD, 8 << 20);
}
#endif
*/
import "C"
