/**
 * The change to another authority. Three files and the membership must change together, so a journal keeps the old
 * files until the membership has the new generation.
 */
import { rmSync } from 'node:fs'
import { join } from 'node:path'
import { z } from 'zod'
import { readIfExists, writeSecretFile } from '../../files/file.ts'
import { type ClusterFiles, readMembership } from '../membership.ts'

const names = ['ca', 'caKey', 'certificate'] as const

const journalSchema = z.object({
  generation: z.int(),
  files: z.partialRecord(z.enum(names), z.string()),
})

const journalOf = ({ folder }: ClusterFiles): string => join(folder, 'credentials.previous')

/** Runs `work`, which replaces the files and ends by saving a membership of a later generation. */
export async function changeCredentials(
  files: ClusterFiles,
  generation: number,
  work: () => Promise<void>,
): Promise<void> {
  const previous = Object.fromEntries(names.map((name) => [name, readIfExists(files[name])]))
  writeSecretFile(journalOf(files), JSON.stringify({ generation, files: previous }))
  try {
    await work()
  } finally {
    settleCredentials(files)
  }
}

/** Ends a change: the old files return unless the membership has moved on. */
export function settleCredentials(files: ClusterFiles): void {
  const text = readIfExists(journalOf(files))
  if (text === undefined) return
  const journal = journalSchema.parse(JSON.parse(text))
  if (readMembership(files)?.roster.generation === journal.generation)
    for (const name of names) {
      const content = journal.files[name]
      if (content === undefined) rmSync(files[name], { force: true })
      else writeSecretFile(files[name], content)
    }
  rmSync(journalOf(files))
}
