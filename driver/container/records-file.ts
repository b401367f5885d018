/**
 * The format of the file `containers`. Its first line is about the engine, and each further line about a container
 * that has labels or remembered options.
 */
import { z } from 'zod'
import { fromJsonLines } from '../../files/file.ts'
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

type Line = z.infer<typeof lineSchema>

/** Parses the file. */
export function parseRecords(text: string): StoredRecords {
  const isLine = (value: unknown): value is Line => lineSchema.safeParse(value).success
  const { values, damaged } = fromJsonLines(text, isLine)
  const [release] = values.flatMap((line) => ('engine' in line && line.engine.release) || [])
  return { engine: { release }, containers: values.filter((line) => 'container' in line), damaged }
}
