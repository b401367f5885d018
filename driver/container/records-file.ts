/**
 * The format of the file `containers`. Its first line is about the engine, and each further line about a container
 * that has labels or remembered options, about a Compose service that has a list, or about a project.
 */
import { z } from 'zod'
import { fromJsonLines, toJsonLines } from '../../files/file.ts'
import { type Direction, directions } from '../../topology/policy/entry.ts'
import type { ComposeSource, Options } from './record.ts'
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
  /** Whether Compose has set its marks, if that took a comparison with its image. */
  readonly isOfCompose?: boolean | undefined
  /** The lists that replace those of its labels, by label (amendments.ts). */
  readonly amended?: Options | undefined
  readonly remembered: readonly Remembered[]
  /** The ids of the networks on which the agent has closed its interface, and `resolver` for Docker's DNS server. */
  readonly closed?: readonly string[] | undefined
  /** The Unix time in milliseconds of the start with which it was running before the upgrade to this format. */
  readonly exemptStartMs?: number | undefined
  /** The Unix time in milliseconds at which the container was deleted. */
  readonly deletedMs?: number | undefined
}

/** A Compose service that has a list. It has no entries, because the files stay the only source of a policy. */
export interface StoredService extends ComposeSource {
  readonly lists: readonly Direction[]
  /** The creation of the first and of the latest container that had a list, in Unix seconds. */
  readonly firstS: number
  readonly latestS: number
}

/** The services that a project of Compose or a stack has had (projects.ts). */
export interface StoredProject {
  readonly name: string
  readonly services: readonly string[]
}

/** The facts about the engine. */
export interface StoredEngine {
  /** The Unix time of the upgrade in milliseconds, until the containers that were running then are known. */
  readonly upgradedMs?: number | undefined
  /** The last response of Docker about itself. `run` identifies the run of dockerd that has sent it. */
  readonly release?:
    | { readonly version: string; readonly rootDir: string; readonly run?: number | undefined }
    | undefined
}

/** The content of the file. */
export interface StoredRecords {
  readonly engine: StoredEngine
  readonly containers: readonly StoredContainer[]
  readonly services: readonly StoredService[]
  readonly projects: readonly StoredProject[]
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
    isOfCompose: z.boolean().optional(),
    amended: options.optional(),
    remembered: z.array(rememberedSchema),
    closed: z.array(z.string()).optional(),
    exemptStartMs: z.number().optional(),
    deletedMs: z.number().optional(),
  }),
  z.object({
    project: z.string(),
    service: z.string(),
    directory: z.string(),
    files: z.array(z.string()),
    lists: z.array(z.enum(directions)),
    firstS: z.number(),
    latestS: z.number(),
  }),
  z.object({ name: z.string(), services: z.array(z.string()) }),
  z.object({
    engine: z.object({
      upgradedMs: z.number().optional(),
      release: z
        .object({ version: z.string(), rootDir: z.string(), run: z.number().optional() })
        .optional(),
    }),
  }),
])

type Line = z.infer<typeof lineSchema>

/** Parses the file. */
export function parseRecords(text: string): StoredRecords {
  const isLine = (value: unknown): value is Line => lineSchema.safeParse(value).success
  const { values, damaged } = fromJsonLines(text, isLine)
  const [{ release, upgradedMs } = {}] = values.flatMap((line) =>
    'engine' in line ? line.engine : [],
  )
  return {
    engine: { release, upgradedMs },
    containers: values.filter((line) => 'container' in line),
    services: values.filter((line) => 'project' in line),
    projects: values.filter((line) => 'services' in line),
    damaged,
  }
}

/** Returns the text of the file. The migration recognizes an older file by the lack of `format`. */
export function formatRecords({
  engine,
  containers,
  services,
  projects,
}: Omit<StoredRecords, 'damaged'>): string {
  return toJsonLines([{ engine, format: 10 }, ...containers, ...services, ...projects])
}
