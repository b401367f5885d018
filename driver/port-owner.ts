/** The processes that listen on the host's ports, from /proc. */
import { readdir, readFile, readlink } from 'node:fs/promises'
import { hasCode } from '../values/error.ts'

/** The state of a listening TCP socket, and of a UDP socket without a peer. */
const listening = { tcp: '0A', udp: '07' } as const

/** Returns the inode of a socket that listens on each port of a protocol. */
export async function readListeners(protocol: 'tcp' | 'udp'): Promise<ReadonlyMap<number, string>> {
  const read = (table: string) =>
    readFile(`/proc/self/net/${table}`, 'utf8').catch((error) => {
      // The kernel may have no IPv6.
      if (hasCode(error, 'ENOENT')) return ''
      throw error
    })
  const row = new RegExp(
    `^ *\\d+: \\w+:(\\w+) \\S+ ${listening[protocol]}(?: +\\S+){5} +(\\d+)`,
    'gm',
  )
  const rows = `${await read(`${protocol}6`)}${await read(protocol)}`.matchAll(row)
  return new Map(
    Array.from(rows, ([, port = '', inode = '']) => [Number.parseInt(port, 16), inode]),
  )
}

/** Returns a phrase for the process that has a socket. A managed plugin sees no process of the host. */
export async function nameProcess(inode: string): Promise<string> {
  // A process can end at any time, and may hide its descriptors. Only the name is lost then.
  const unknown = () => undefined
  const pids = (await readdir('/proc')).filter((name) => /^\d+$/.test(name))
  for (const pid of pids.sort((a, b) => Number(a) - Number(b)))
    for (const fd of (await readdir(`/proc/${pid}/fd`).catch(unknown)) ?? []) {
      if ((await readlink(`/proc/${pid}/fd/${fd}`).catch(unknown)) !== `socket:[${inode}]`) continue
      const name = await readFile(`/proc/${pid}/comm`, 'utf8').catch(unknown)
      if (name !== undefined) return `process ${name.trim().replace(/[^ -~]/g, '?')} (pid ${pid})`
    }
  return unknownProcess
}

/** The phrase for an owner without a name. */
export const unknownProcess = 'a process of the host'
