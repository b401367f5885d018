/** The network namespaces of containers, which Docker calls sandboxes. */

/** Access to the network namespaces of containers, by Docker's sandbox path. */
export interface Sandboxes {
  /** Runs `work` in a namespace. `work` must be synchronous. */
  enter<T>(sandbox: string, work: () => T): T
  /** Runs `nft -f` in the current namespace. */
  nft(script: string): Promise<{ readonly code: number | undefined; readonly stderr: string }>
}
