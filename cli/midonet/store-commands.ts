/** The commands `midonet backup`, `midonet restore`, `midonet store export` and `midonet store import`. */

import type { Command } from 'commander'
import { readStatus, type TextResponse, withAgent } from './agent-command.ts'
import { change } from './cluster-client.ts'
import { backUpCluster } from './cluster-commands.ts'
import { CommandError } from './error.ts'

/** The settings module loads slowly, so only the commands that need it load it. */
async function loadSettings() {
  const { readSettings } = await import('../../core/settings.js')
  return (await import('../../cluster/settings.js')).withCluster(readSettings(process.env))
}

/** Adds the commands to `program`. */
export function addStoreCommands(program: Command): void {
  program
    .command('backup')
    .description('Write the topology to a file')
    .argument(
      '<file>',
      'Output file (mode 0600, because it contains secrets), or - for standard output',
    )
    .option('-f, --force', 'Replace the file if it exists')
    .option('--cluster', "Include the cluster's hosts and keys, which restoring a cluster needs")
    .action(
      async (file: string, { force = false, cluster }: { force?: boolean; cluster?: boolean }) => {
        if (cluster === true) return backUpCluster(file, { force })
        await (await import('./backup.js')).backUp(file, force)
        if (process.stderr.isTTY === true && (await loadSettings()).store.startsWith('etcd'))
          console.error(
            'midonet: this file has only the topology; restoring a managed cluster needs midonet backup --cluster',
          )
      },
    )
  program
    .command('restore')
    .description('Return this host or its cluster to a backup')
    .argument('<file>', 'A backup, a snapshot or an export, or - for standard input')
    .option('-f, --force', 'Restore a cluster even though it is working')
    .action(async (file: string, { force }: { force?: boolean }) => {
      const text = await (await import('./store.js')).readTopology(file)
      if (/^\s*\{\s*"midonet":\s*"cluster"/.test(text))
        return change({ operation: 'restore', text, force: force === true })
      if (force === true)
        throw new CommandError('--force applies only to the backup of a cluster; omit it')
      console.log((await (await import('./backup.js')).restore(text)).join('\n'))
    })
  const store = program.command('store').description('Export or import the topology')

  store
    .command('export')
    .description('Write the topology to a file')
    .argument('<file>', 'Output file (replaced if it exists, mode 0600), or - for standard output')
    .action(async (file: string) => {
      const { exportTopology, writeTopology } = await import('./store.js')
      const settings = await loadSettings()
      await writeTopology(file, await exportTopology(settings, topologyOf(settings.store)))
    })

  store
    .command('import')
    .description('Copy a topology from a file or a store into an empty store')
    .argument('<source>', 'Source: an export file, - for standard input, leveldb:DIR or etcd://…')
    .option(
      '--to <url>',
      'Import into this store: etcd://h1:2379,h2:2379 or leveldb:DIR (default: MIDONET_STORE)',
    )
    .action(async (source: string, options: { to?: string }) => {
      const { importTopology } = await import('./store.js')
      const settings = await loadSettings()
      const to = options.to ?? settings.store
      const count = await importTopology(settings, source, to, topologyOf(source))
      if (count === 0)
        console.error('midonet: warning: the source has no objects; it may be incomplete')
      const setting = to === settings.store ? '' : `set MIDONET_STORE=${to} and `
      console.log(`imported ${count} objects; ${setting}restart the agent`)
    })
}

/** Returns a function that exports the store at `url` through the agent, which must have that store open. */
function topologyOf(url: string): () => Promise<string> {
  return () =>
    withAgent({}, async (client) => {
      const status = await readStatus(client)
      if (status.store.url !== url)
        throw new CommandError(`the store ${url} is locked by another process; stop that process`)
      return ((await client.call('GET', '/topology')) as TextResponse).text
    })
}
