/** The DNS settings of dockerd. Its API does not show them, so they are read from its command line and its file. */
import { statSync } from 'node:fs'
import { dirname } from 'node:path'
import { readIfExists } from '../../files/file.ts'
import { parseJson } from '../../text/json.ts'
import { errorMessage } from '../../values/error.ts'
import { fieldsOf } from '../../values/fields.ts'
import { findDockerd, findPidFile, usualSettingsFile } from './dockerd.ts'

/** The defaults that dockerd gives to containers without their own. */
export interface DaemonDns {
  readonly servers: readonly string[]
  readonly search: readonly string[]
  /** Whether dockerd has started since the last change of the file. */
  readonly isInForce: boolean
  /** Identifies one run of dockerd. Absent while it does not run. */
  readonly instance?: string
  /** The Unix time at which that run has started, in milliseconds. */
  readonly startedMs?: number
  /** Set if dockerd responds, but its process was not found. The values are those of the usual file. */
  readonly isGuessed?: boolean
  /** Set if the settings cannot be read. */
  readonly failure?: { readonly file: string; readonly reason: string }
}

/** Reads the settings. The managed plugin sees neither the process nor the file, and finds none. */
export function readDaemonDns(dockerSocket: string, proc = '/proc'): DaemonDns {
  let file = dirname(dockerSocket)
  try {
    const { path, startedMs = 0 } = findPidFile(dockerSocket) ?? {}
    file = path ?? file
    const dockerd = path === undefined ? undefined : findDockerd(path, proc)
    const words = dockerd?.flags ?? []
    file = valuesOf(words, '--config-file').at(-1) ?? usualSettingsFile()
    const text = readIfExists(file)?.trim()
    const settings = fieldsOf(text ? parseJson(text) : {})
    const listOf = (key: string) =>
      [...valuesOf(words, `--${key}`), settings[key]]
        .flat()
        .flatMap((value) => (typeof value === 'string' ? value.split(',') : []))
    const changedMs = statSync(file, { throwIfNoEntry: false })?.mtimeMs ?? 0
    const isInForce = settings.dns === undefined || changedMs <= startedMs
    const run = dockerd && { instance: `${dockerd.pid} ${startedMs}`, startedMs }
    return { servers: listOf('dns'), search: listOf('dns-search'), isInForce, ...run }
  } catch (error) {
    const failure = { file, reason: errorMessage(error) }
    return { servers: [], search: [], isInForce: false, failure }
  }
}

function valuesOf(words: readonly string[], flag: string): readonly string[] {
  return words.flatMap((word, at) => {
    if (word.startsWith(`${flag}=`)) return word.slice(flag.length + 1)
    return word === flag ? (words[at + 1] ?? []) : []
  })
}
