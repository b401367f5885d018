/** The agent's files in the run directory. */
import { join } from 'node:path'
import type { Settings } from '../core/settings.ts'

export function apiSocketOf({ runDir }: Pick<Settings, 'runDir'>): string {
  return join(runDir, 'agent.sock')
}

export function stateFileOf({ runDir }: Pick<Settings, 'runDir'>): string {
  return join(runDir, 'flow-state')
}
