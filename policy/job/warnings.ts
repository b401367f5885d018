/** The entries of a job that protect less than they seem to, or that cannot work. */
import { readHostListeners } from '../../driver/socket-table.ts'
import { andMore } from '../../problems/catalog.ts'
import { addressOf, isLoopback } from '../../topology/cidr.ts'
import { describeLoopback, formatEntry, type PolicyEntry } from '../../topology/policy/entry.ts'

const shownMax = 3

/** Returns the warnings for a job's entries. */
export async function findWarnings(entries: readonly PolicyEntry[]): Promise<readonly string[]> {
  const loopback = entries
    .filter(isLoopbackEntry)
    .map(
      (entry) =>
        `${formatEntry(entry)} never matches: ${describeLoopback(`:${entry.ports?.first ?? 'PORT'}`)}`,
    )
  return [...findPortless(entries), ...loopback, ...(await findUnreachable(entries))]
}

function isLoopbackEntry({ peer }: PolicyEntry): boolean {
  return peer.kind === 'cidr' && isLoopback(addressOf(peer.cidr))
}

function findPortless(entries: readonly PolicyEntry[]): readonly string[] {
  const names = entries.flatMap(({ peer, ports, protocol = 'tcp' }) =>
    peer.kind === 'dns' && ports === undefined && protocol === 'tcp' ? peer.name : [],
  )
  if (names.length === 0) return []
  const shown = `${names.slice(0, shownMax).join(', ')}${andMore(Math.max(0, names.length - shownMax))}`
  return [
    `${shown}: a name without a port allows all ports, and through them other sites on its addresses; ` +
      `for HTTPS, write ${names[0]}:443`,
  ]
}

/** Finds the ports of `host` whose servers listen only on a loopback address. */
async function findUnreachable(entries: readonly PolicyEntry[]): Promise<readonly string[]> {
  const wanted = entries.flatMap(({ peer, protocol, ports }) =>
    peer.kind === 'host' && protocol === 'tcp' && ports && ports.first === ports.last
      ? ports.first
      : [],
  )
  if (wanted.length === 0) return []
  const listeners = await readHostListeners('tcp')
  return wanted.flatMap((port) => {
    const own = listeners.filter((listener) => listener.port === port)
    if (own.length === 0 || own.some(({ address }) => !isLoopback(address))) return []
    return (
      `the server of host:${port} listens only on the host's loopback address, which no container can reach; ` +
      'let it listen on another address of the host, or run it with --service'
    )
  })
}
