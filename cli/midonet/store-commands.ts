/** The commands `midonet store export` and `midonet store import`. */
import type { Command } from 'commander'
import { readStatus, type TextResponse, withAgent } from './agent-command.ts'
import { CommandError } from './error.ts'

/** The settings module loads slowly, so only the commands that need it load it. */
const loadSettings = () => import('../../agent/settings.js')

/** Adds the commands to `program`. */
export function addStoreCommands(program: Command): void {
  const store = program.command('store').description('Export or import the topology')

  store
    .command('export')
    .description('Write the topology to a file')
    .argument('<file>', 'Output file, created with mode 0600 because it contains secrets')
    .action(async (file: string) => {
      const { exportTopology, writeTopology } = await import('./store.js')
      const settings = (await loadSettings()).readSettings(process.env)
      writeTopology(file, await exportTopology(settings, topologyOf(settings.store)))
    })

  store
    .command('import')
    .description('Copy a topology from a file or a store into an empty store')
    .argument('<source>', 'Source: an export file, leveldb:DIR or etcd://…')
    .requiredOption(
      '--to <url>',
      'Import into this store: etcd://h1:2379,h2:2379,h3:2379 or leveldb:DIR',
    )
    .action(async (source: string, { to }: { to: string }) => {
      const { importTopology } = await import('./store.js')
      const settings = (await loadSettings()).readSettings(process.env)
      const count = await importTopology(settings, source, to, topologyOf(source))
      console.log(`imported ${count} objects; set MIDONET_STORE=${to} and restart the agent`)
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
