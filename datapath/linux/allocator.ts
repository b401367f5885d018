/** The allocator of the C library. By default it keeps what V8's compiler and LevelDB have freed. */
import { optionalFunction } from './syscall.ts'

/** M_TRIM_THRESHOLD, M_MMAP_THRESHOLD and M_ARENA_MAX of glibc's malloc.h. */
const settings = [
  [-1, 1 << 20],
  [-3, 1 << 18],
  [-8, 2],
] as const

/** Makes the allocator return large blocks to the kernel, and share its arenas between threads. */
export function tuneAllocator(): void {
  const mallopt = optionalFunction('int mallopt(int, int)')
  for (const setting of settings) mallopt?.(...setting)
}

let trim: ReturnType<typeof optionalFunction>

/** Returns the free pages to the kernel. */
export function trimAllocator(): void {
  trim ??= optionalFunction('int malloc_trim(size_t)')
  trim?.(0)
}
