/** The processes that listen on the host's ports, from /proc. */
import { readdir, readFile, readlink } from 'node:fs/promises'
import { readHostListeners } from './socket-table.ts'

/** Returns the inode of a socket that listens on each port of a protocol. */
export async function readListeners(protocol: 'tcp' | 'udp'): Promise<ReadonlyMap<number, string>> {
  return new Map((await readHostListeners(protocol)).map(({ port, inode }) => [port, inode]))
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
