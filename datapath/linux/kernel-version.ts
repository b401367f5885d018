/** The behavior of the kernel that only its version shows. */

/** For the long-term series before 6.7, the patch level from which they have its fix of the counters. */
const backports: Readonly<Record<string, number>> = { '6.1': 121, '6.6': 4 }

/** Returns whether the kernel reports the memory that a map uses, instead of an estimate for a full one. */
export function measuresMaps(release: string): boolean {
  return !/^(5\.\d+|6\.[0-3])\./.test(release)
}

/**
 * Returns whether a container's counters include the packets of `redirect_peer`. Without them, `docker stats` shows no
 * received bytes. The arguments are those of `uname -r` and `uname -v`; Debian has the patch level only in the latter.
 */
export function countsPeerRedirects(release: string, version: string): boolean {
  const [, series = '', patch] =
    / Debian (\d+\.\d+)\.(\d+)/.exec(version) ?? /^(\d+\.\d+)\.(\d+)/.exec(release) ?? []
  return !/^(5\.\d+|6\.[0-6])$/.test(series) || Number(patch) >= (backports[series] ?? Infinity)
}
