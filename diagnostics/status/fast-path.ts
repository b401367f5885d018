/** The setting and the status key of the fast path, which stay valid although version 0.2.0 removed the feature. */
import type { Settings } from '../../core/settings.ts'

/** The entry `fastPath` of the status, in the shape that version 0.1.0 released. */
export interface FastPathStatus {
  /** The interfaces on which new connections use the fast path. Only an agent of version 0.1.0 lists any. */
  readonly devices: readonly string[]
  /** The reason why new connections use the host's stack. */
  readonly obstacle: string | undefined
  readonly connections: number
}

/** The reason that the log and the status give for `MIDONET_FAST_PATH=on`. */
export const fastPathRemoved =
  'MIDONET_FAST_PATH=on has no effect, because version 0.2.0 removed the fast path'

/** Returns the entry of the status, or undefined if the setting is off. */
export function describeFastPath({
  fastPath,
}: Pick<Settings, 'fastPath'>): FastPathStatus | undefined {
  return fastPath === 'on' ? { devices: [], obstacle: fastPathRemoved, connections: 0 } : undefined
}
