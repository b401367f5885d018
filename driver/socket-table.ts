/** The TCP and UDP sockets of a network namespace, from /proc. */
import { readFile } from 'node:fs/promises'
import { readIfExists } from '../files/file.ts'
import { formatAddress } from '../topology/cidr.ts'
import { hasCode } from '../values/error.ts'
import type { Sandboxes } from './sandboxes.ts'

type Protocol = 'tcp' | 'udp'

/** The local end of a socket. */
export interface Socket {
  /** An IPv4-mapped address has its IPv4 form. */
  readonly address: string
  readonly port: number
  /** For UDP, whether it has no peer. */
  readonly isListening: boolean
  readonly inode: string
}

const listeningStates = { tcp: '0A', udp: '07' } as const

/** Returns the listening sockets of the host. */
export async function readHostListeners(protocol: Protocol): Promise<readonly Socket[]> {
  const read = (table: string) =>
    readFile(`/proc/self/net/${table}`, 'utf8').catch((error) => {
      // The kernel may have no IPv6.
      if (hasCode(error, 'ENOENT')) return ''
      throw error
    })
  const text = `${await read(`${protocol}6`)}${await read(protocol)}`
  return parseSockets(protocol, text, listeningStates[protocol])
}

/** Returns the sockets of a container, or undefined if it has just ended. */
export function readContainerSockets(
  sandboxes: Pick<Sandboxes, 'enter'>,
  namespace: string,
  protocol: Protocol,
): readonly Socket[] | undefined {
  const read = () =>
    [protocol, `${protocol}6`].map((table) => readIfExists(`/proc/thread-self/net/${table}`))
  try {
    return parseSockets(protocol, sandboxes.enter(namespace, read).join('\n'))
  } catch (error) {
    // Docker unmounts the namespace before it removes the file.
    if (hasCode(error, 'ENOENT') || hasCode(error, 'EINVAL')) return undefined
    throw error
  }
}

function parseSockets(protocol: Protocol, text: string, wanted = '\\w+'): readonly Socket[] {
  const row = new RegExp(`^ *\\d+: (\\w+):(\\w+) \\S+ (${wanted})(?: +\\S+){5} +(\\d+)`, 'gm')
  return Array.from(text.matchAll(row), ([, address = '', port = '', state, inode = '']) => ({
    address: parseLocalAddress(address),
    port: Number.parseInt(port, 16),
    isListening: state === listeningStates[protocol],
    inode,
  }))
}

/** Each word of an address is little-endian. */
function parseLocalAddress(words: string): string {
  const hex = Buffer.from(words, 'hex')
    .swap32()
    .toString('hex')
    .replace(/^0{20}ffff/, '')
  return formatAddress({ bits: hex.length === 8 ? 32 : 128, value: BigInt(`0x${hex}`) })
}
