/** The migrations of the file `containers`: from the three files of version 0.2.0, and from version 0.3.0. */
import { closeSync, fsyncSync, openSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { z } from 'zod'
import { fromJsonLines, readIfExists, toJsonLines, writeAtomic } from '../files/file.ts'

const oldFiles = ['container-options', 'label-origins', 'docker-release'] as const
/** The only label that version 0.2.0 applied. */
const groupsLabel = 'org.midonet.security-groups'

const options = z.record(z.string(), z.string())

const oldLine = z.union([
  z.object({
    container: z.string(),
    network: z.string(),
    options,
    declared: z.object({ hash: z.string(), names: z.array(z.string()), options }).optional(),
    mac: z.string().optional(),
    deletedMs: z.number().optional(),
  }),
  z.object({ container: z.string(), origin: z.enum(['user', 'image']) }),
  // An endpoint that has empty lists until its container is known.
  z.object({ endpoint: z.string() }),
])

const containerLine = z.looseObject({
  container: z.string(),
  origins: options.optional(),
  remembered: z.array(z.looseObject({ network: z.string() })),
})
const engineLine = z.looseObject({ engine: z.looseObject({}) })
const newLine = z.union([containerLine, engineLine])

type OldLine = z.infer<typeof oldLine>
type ContainerLine = z.infer<typeof containerLine>

/**
 * Merges the old files into `containers`, and removes them. If both exist, the old files take precedence: they are
 * either from an interrupted migration, or from a later run of version 0.2.0.
 */
export async function migrateContainerRecords(
  stateDir: string,
  holdEndpoints: (ids: readonly string[]) => Promise<unknown>,
): Promise<void> {
  const texts = oldFiles.map((name) => readIfExists(join(stateDir, name)))
  if (texts.every((text) => text === undefined)) return
  const [optionLines = '', originLines = '', releaseLines = ''] = texts
  const file = join(stateDir, 'containers')
  const old = readLines(`${optionLines}\n${originLines}`, oldLine)
  const current = readLines(readIfExists(file) ?? '', newLine)

  const containers = new Map<string, ContainerLine>()
  let head: z.infer<typeof engineLine> = { engine: {} }
  for (const line of current.values)
    if (isContainerLine(line)) containers.set(line.container, line)
    else head = line
  for (const line of old.values)
    if ('container' in line)
      containers.set(line.container, merge(containers.get(line.container), line))
  const [version, rootDir] = releaseLines.split('\n')
  if (version && rootDir)
    head = { ...head, engine: { ...head.engine, release: { version, rootDir } } }

  const closed = old.values.flatMap((line) => ('endpoint' in line ? line.endpoint : []))
  if (closed.length > 0) await holdEndpoints(closed)
  // The agent reports the damaged lines when it reads the file.
  const damaged = [...old.damaged, ...current.damaged].map((line) => `${line}\n`).join('')
  const text = toJsonLines([head, ...containers.values()]) + damaged
  writeAtomic(file, text, { mode: 0o600, flush: true })
  // A power failure must not preserve the removals without the new name.
  flushDirectory(stateDir)
  for (const name of oldFiles) rmSync(join(stateDir, name), { force: true })
}

/**
 * Notes the time of the upgrade in a file without a format. The containers that were started before it stay as they
 * are until their next start, even if they would now be refused or closed.
 */
export function noteUpgrade(stateDir: string): void {
  const file = join(stateDir, 'containers')
  const [first = '', ...others] = readIfExists(file)?.split('\n') ?? []
  const [line] = readLines(first, engineLine).values
  if (line === undefined || 'format' in line) return
  const upgraded = { engine: { ...line.engine, upgradedMs: Date.now() }, format: 10 }
  writeAtomic(file, toJsonLines([upgraded]) + others.join('\n'), { mode: 0o600, flush: true })
}

function isContainerLine(line: z.infer<typeof newLine>): line is ContainerLine {
  return 'container' in line
}

function merge(
  before: ContainerLine | undefined,
  line: Exclude<OldLine, { endpoint: string }>,
): ContainerLine {
  const record = before ?? { container: line.container, remembered: [] }
  if ('origin' in line)
    return {
      ...record,
      isLabelled: true,
      origins: { ...record.origins, [groupsLabel]: line.origin },
    }
  const { container: _, deletedMs, ...entry } = line
  const others = record.remembered.filter(({ network }) => network !== entry.network)
  return { ...record, remembered: [...others, entry], deletedMs }
}

function readLines<Line>(text: string, schema: z.ZodType<Line>) {
  const parse = (lines: string) =>
    fromJsonLines(lines, (value): value is Line => schema.safeParse(value).success)
  return {
    values: parse(text).values,
    damaged: text.split('\n').filter((line) => parse(line).damaged > 0),
  }
}

function flushDirectory(path: string): void {
  const fd = openSync(path, 'r')
  try {
    fsyncSync(fd)
  } finally {
    closeSync(fd)
  }
}
