/** The entries of a job that protect less than they seem to, or that cannot work. */
import { readFile } from 'node:fs/promises'
import { andMore } from '../../problems/catalog.ts'
import { addressOf, isWithin } from '../../topology/cidr.ts'
import { describeLoopback, formatEntry, type PolicyEntry } from '../../topology/policy/entry.ts'
import { hasCode } from '../../values/error.ts'

const shownMax = 3

/** Returns the warnings for a job's entries. */
export async function findWarnings(entries: readonly PolicyEntry[]): Promise<readonly string[]> {
  const loopback = entries
    .filter(isLoopback)
    .map(
      (entry) =>
        `${formatEntry(entry)} never matches: ${describeLoopback(`:${entry.ports?.first ?? 'PORT'}`)}`,
    )
  return [...findPortless(entries), ...loopback, ...(await findUnreachable(entries))]
}

function isLoopback({ peer }: PolicyEntry): boolean {
  if (peer.kind !== 'cidr') return false
  return peer.cidr === '::1/128' || isWithin(addressOf(peer.cidr), '127.0.0.0/8')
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
  const listeners = (await Promise.all(['tcp', 'tcp6'].map(readListeners))).flat()
  return wanted.flatMap((port) => {
    const own = listeners.filter((listener) => listener.port === port)
    if (own.length === 0 || own.some(({ isLocal }) => !isLocal)) return []
    return (
      `the server of host:${port} listens only on the host's loopback address, which no container can reach; ` +
      'let it listen on another address of the host, or run it with --service'
    )
  })
}

async function readListeners(table: string): Promise<{ port: number; isLocal: boolean }[]> {
  const text = await readFile(`/proc/net/${table}`, 'utf8').catch((error) => {
    // The kernel may have no IPv6.
    if (hasCode(error, 'ENOENT')) return ''
    throw error
  })
  // Each word of an address is little-endian.
  const loopback = /^((0{16}FFFF0000)?\w{6}7F|0{24}01000000)$/
  return [...text.matchAll(/^ *\d+: (\w+):(\w+) \S+ 0A /gm)].map(([, address = '', port = '']) => ({
    port: Number.parseInt(port, 16),
    isLocal: loopback.test(address),
  }))
}
