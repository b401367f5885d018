/**
 * The format of the file `containers`, and the migration of the three files that version 0.2.0 had in its place. Its
 * first line is about the engine, and each further line about a container that has labels or remembered options.
 */
import { rmSync } from 'node:fs'
import { join } from 'node:path'
import { z } from 'zod'
import { fromJsonLines, readIfExists } from '../../files/file.ts'
import { groupsKey } from '../model/options/options.ts'
import type { Remembered } from './remembered.ts'

/** Who has set a label. Docker merges the labels of an image into those of its containers. */
export type Origin = 'user' | 'image'

/** The facts about a container that Docker forgets, or cannot report while it starts. */
export interface StoredContainer {
  readonly container: string
  /** Set if it has a label that filters. */
  readonly isLabelled?: boolean | undefined
  /** The known origins of its labels. */
  readonly origins?: Readonly<Record<string, Origin>> | undefined
  /** Set after the comparison with its image, to which all labels without an entry in `origins` belong. */
  readonly isCompared?: boolean | undefined
  readonly remembered: readonly Remembered[]
  /** The Unix time in milliseconds at which the container was deleted. */
  readonly deletedMs?: number | undefined
}

/** The facts about the engine. */
export interface StoredEngine {
  /** The last response of Docker about itself. `run` identifies the run of dockerd that has sent it. */
  readonly release?:
    | { readonly version: string; readonly rootDir: string; readonly run?: number | undefined }
    | undefined
}

/** The content of the file. */
export interface StoredRecords {
  readonly engine: StoredEngine
  readonly containers: readonly StoredContainer[]
  /** The number of lines that could not be read. */
  readonly damaged: number
}

const options = z.record(z.string(), z.string())
const origin = z.enum(['user', 'image'])

const rememberedSchema = z.object({
  network: z.string(),
  options,
  declared: z.object({ hash: z.string(), names: z.array(z.string()), options }).optional(),
  mac: z.string().optional(),
})

const lineSchema = z.union([
  z.object({
    container: z.string(),
    isLabelled: z.boolean().optional(),
    origins: z.record(z.string(), origin).optional(),
    isCompared: z.boolean().optional(),
    remembered: z.array(rememberedSchema),
    deletedMs: z.number().optional(),
  }),
  z.object({
    engine: z.object({
      release: z
        .object({ version: z.string(), rootDir: z.string(), run: z.number().optional() })
        .optional(),
    }),
  }),
])

const earlierLineSchema = z.union([
  rememberedSchema.extend({ container: z.string(), deletedMs: z.number().optional() }),
  z.object({ container: z.string(), origin }),
  z.object({ endpoint: z.string() }),
])

const earlierFiles = ['container-options', 'label-origins', 'docker-release'] as const

function readLines<Line>(text: string, schema: z.ZodType<Line>) {
  return fromJsonLines(text, (value): value is Line => schema.safeParse(value).success)
}

/** Parses the file. */
export function parseRecords(text: string): StoredRecords {
  const { values, damaged } = readLines(text, lineSchema)
  const [engine = {}] = values.flatMap((line) => ('engine' in line ? line.engine : []))
  return { engine, containers: values.filter((line) => 'container' in line), damaged }
}

/** The content of the files of version 0.2.0. */
export interface EarlierRecords extends StoredRecords {
  /** The endpoints that it has closed with empty lists until their containers are known. */
  readonly closed: readonly string[]
}

/** Reads the files of version 0.2.0. Returns undefined if there is none. Throws if one cannot be read. */
export function readEarlierFiles(stateDir: string): EarlierRecords | undefined {
  const texts = earlierFiles.map((name) => readIfExists(join(stateDir, name)))
  if (texts.every((text) => text === undefined)) return undefined
  const [optionLines = '', originLines = '', releaseLines = ''] = texts
  const { values, damaged } = readLines(`${optionLines}\n${originLines}`, earlierLineSchema)
  const containers = new Map<string, StoredContainer>()
  const closed: string[] = []
  for (const line of values) {
    if ('endpoint' in line) {
      closed.push(line.endpoint)
      continue
    }
    const { container } = line
    const before = containers.get(container) ?? { container, remembered: [] }
    if ('origin' in line) {
      const origins = { [groupsKey]: line.origin }
      containers.set(container, { ...before, isLabelled: true, origins })
      continue
    }
    const { container: _, deletedMs, ...remembered } = line
    containers.set(container, {
      ...before,
      remembered: [...before.remembered, remembered],
      deletedMs,
    })
  }
  const [version, rootDir] = releaseLines.split('\n')
  const engine = version && rootDir ? { release: { version, rootDir } } : {}
  return { engine, containers: [...containers.values()], closed, damaged }
}

/** Removes the files of version 0.2.0. */
export function removeEarlierFiles(stateDir: string): void {
  for (const name of earlierFiles) rmSync(join(stateDir, name), { force: true })
}
