/** Shortened periods for an agent under test, and waiting for its periodic passes. */

import { type Timers, timersVariable } from '../../core/timers.ts'
import type { Status } from '../../diagnostics/status/status.ts'
import { waitFor } from '../wait.ts'

/**
 * The agent's setting for these periods, for the settings of `Engine`, `Stage` and `Hosts`. Shorten
 * only what a test waits for: each pass costs CPU time.
 */
export function timers(periods: Timers): Readonly<Record<string, string>> {
  const entries = Object.entries(periods).map(([name, ms]) => `${name}=${ms}`)
  return { [timersVariable]: entries.join(',') }
}

/** Waits until `count` passes have begun and ended after this call. */
export async function waitForPasses(
  agent: { status(): Promise<Pick<Status, 'passes'>> },
  kind: keyof NonNullable<Status['passes']>,
  count = 1,
): Promise<void> {
  const read = async () => (await agent.status()).passes?.[kind] ?? 0
  // The next pass to end may have begun before this call.
  const target = (await read()) + 1 + count
  // With default timers, each pass may take up to a minute to come.
  const timeoutMs = (count + 2) * 60_000
  await waitFor(`pass ${target} of the ${kind}`, read, (passes) => passes >= target, timeoutMs)
}
