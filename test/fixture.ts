/** Set-up that several tests of a file share. */

/**
 * Runs `create` at the first call and returns the same result afterwards. Each test calls the
 * fixtures that it needs, so it can run alone, and a run of the whole file pays for each once.
 */
export function fixture<T>(create: () => Promise<T>): () => Promise<T> {
  let created: Promise<T> | undefined
  return () => {
    created ??= create()
    return created
  }
}
