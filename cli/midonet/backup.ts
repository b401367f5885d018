/** `midonet backup` and `midonet restore`. They use the agent if it is running, and otherwise open its store. */
import { renameSync, statSync } from 'node:fs'
import { hostIdOf, type Restored, readBackup, restoreBackup } from '../../backup/backup.ts'
import { openHostStore } from '../../cluster/host-store.ts'
import { withCluster } from '../../cluster/settings.ts'
import { knownHostId, saveHostId } from '../../core/host/host-id.ts'
import { readSettings, type Settings } from '../../core/settings.ts'
import { openLinks } from '../../datapath/linux/rtnetlink.ts'
import { StoreError } from '../../topology/error.ts'
import type { Store } from '../../topology/store/store.ts'
import { countExported } from '../../topology/store/transfer.ts'
import { hasCode } from '../../values/error.ts'
import { CliError } from '../error.ts'
import { type TextResponse, withAgent } from './agent-command.ts'
import { CommandError } from './error.ts'
import { exportTopology, folderOf, writeTopology } from './store.ts'

/** Writes a backup. An existing file is replaced only with `force`. */
export async function backUp(file: string, force: boolean): Promise<void> {
  if (!force && file !== '-' && statSync(file, { throwIfNoEntry: false })?.isFile() === true)
    throw new CommandError(
      `${file} already exists; choose another name, or replace it with --force`,
    )
  const fromAgent = async () => ((await callAgent('GET')) as TextResponse).text
  const text = await fromAgent().catch((error) =>
    isStopped(error)
      ? exportTopology(withCluster(readSettings(process.env)), fromAgent)
      : Promise.reject(error),
  )
  if (countExported(text) === 0)
    throw new CommandError('the store is empty, so there is nothing to back up')
  await writeTopology(file, text)
}

/** Restores a backup, and returns the lines to print. */
export async function restore(text: string): Promise<readonly string[]> {
  try {
    return describe((await callAgent('POST', { text })) as Restored)
  } catch (error) {
    if (isStopped(error)) return restoreStopped(withCluster(readSettings(process.env)), text)
    if (!(error instanceof CliError) || !['NOT_FOUND', 'TOO_LARGE'].includes(String(error.cause)))
      throw error
    const problem =
      error.cause === 'TOO_LARGE'
        ? 'a backup of this size'
        : 'a backup, because its version is older'
    throw new CommandError(
      `the running agent cannot restore ${problem}; stop it and repeat the command`,
    )
  }
}

function callAgent(method: 'GET' | 'POST', body?: object): Promise<unknown> {
  return withAgent({}, (client) => client.call(method, '/topology', body))
}

function isStopped(error: unknown): boolean {
  return error instanceof CliError && hasCode(error.cause, 'ENOENT', 'ECONNREFUSED')
}

function describe({ objects, saved, isComplete }: Restored): readonly string[] {
  const doubt = isComplete
    ? ''
    : ' (an earlier version wrote the file, so its completeness is not verified)'
  return [
    `restored ${objects} objects${doubt}`,
    ...(saved === undefined ? [] : [`to undo this, run: midonet restore ${saved}`]),
  ]
}

async function restoreStopped(settings: Settings, text: string): Promise<readonly string[]> {
  const backup = await readBackup(settings, text)
  const ownId = knownHostId(settings.stateDir)
  const hostId = hostIdOf(backup, ownId)
  const lines: string[] = []
  const store = await openOrMoveAside(settings, (line) => lines.push(line))
  try {
    if (hostId !== ownId && store.list('network').some(({ host }) => host !== hostId))
      throw new CommandError(
        'the backup is from another host, and this host has its own networks; remove them first',
      )
    // The id comes first. If the restore fails, the agent registers under it and the command can be repeated.
    if (hostId !== ownId && hostId !== undefined)
      lines.push(`this host now has the id ${saveHostId(settings.stateDir, hostId)} of the backup`)
    const restored = await restoreBackup({ settings, store, hostId, links: openLinks() }, backup)
    return [
      ...lines,
      ...describe(restored),
      'the agent is not running; start it to apply the topology',
    ]
  } finally {
    await store.close()
  }
}

async function openOrMoveAside(settings: Settings, report: (line: string) => void): Promise<Store> {
  try {
    return await openHostStore(settings, undefined)
  } catch (error) {
    const folder = folderOf(settings.store)
    if (!(error instanceof StoreError) || error.code !== 'CORRUPT' || folder === undefined)
      throw error
    const aside = `${folder}.damaged-${new Date().toISOString().replaceAll(/[-:]/g, '')}`
    renameSync(folder, aside)
    report(`moved the damaged store to ${aside}`)
    return openHostStore(settings, undefined)
  }
}
