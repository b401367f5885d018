/** The path of the local agent's API socket, found without loading the slower settings validation. */

import { readSmallFile } from '../files/input.ts'
import { decodeText } from '../text/decode.ts'
import { parseJson } from '../text/json.ts'
import { fieldsOf } from '../values/fields.ts'

type Environment = Readonly<Record<string, string | undefined>>

const settingsFile = '/etc/midonet/midonet.json'

/** The remedy for a user who may not use the socket. */
export const accessAdvice =
  "run the command as root, or join the group of Docker's socket. That group has access once the agent has " +
  'reached Docker, unless Docker has an authorization plugin or MIDONET_GROUP_ACCESS is off'

/** Returns the socket path in the directory that the `runDir` setting specifies. */
export function agentSocket(env: Environment = process.env, file = settingsFile): string {
  return `${runDirectory(env, file)}/agent.sock`
}

function runDirectory(env: Environment, file: string): string {
  const fromEnvironment = env.MIDONET_RUN_DIR
  if (fromEnvironment !== undefined && fromEnvironment !== '') return fromEnvironment
  try {
    const text = decodeText(readSmallFile(file))
    const settings = Object.entries(fieldsOf(parseJson(text, { lenient: true })))
    // The agent also accepts run_dir and MIDONET_RUN_DIR as spellings of this setting.
    const runDir = settings.find(([name]) => /^(midonet[_-])?run[_-]?dir$/i.test(name))?.[1]
    if (typeof runDir === 'string' && runDir !== '') return runDir
  } catch {
    // A missing or unreadable settings file selects the default.
  }
  return '/run/midonet'
}
