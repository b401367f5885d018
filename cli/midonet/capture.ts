/**
 * The capture of a container's packets. It reads the container's end of the veth pair, because the eBPF datapath
 * delivers packets straight to that end. It runs in the command, so packet contents never pass the agent or its
 * API, and the kernel permits it only to root.
 */
import { statSync } from 'node:fs'
import { setImmediate } from 'node:timers/promises'
import { inNamespace } from '../../datapath/linux/namespace.ts'
import { limits, PacketCapture } from '../../datapath/linux/packet-capture.ts'
import { openLinks } from '../../datapath/linux/rtnetlink.ts'
import { SystemCallError } from '../../datapath/linux/syscall.ts'
import { reachSandbox } from '../../driver/engine/dockerd.ts'
import type { Endpoint } from '../../topology/model.ts'
import { CommandError } from './error.ts'
import { pcapHeader, pcapRecord } from './pcap.ts'

/** The time within which a signal or the end of the container is noticed. */
const waitMs = 100

/**
 * Writes up to `count` packets to standard output. It also ends with the container, the reader, SIGINT or SIGTERM.
 * @throws CommandError
 */
export async function capture(endpoint: Endpoint, what: string, count: number): Promise<void> {
  const path = endpoint.sandbox ?? ''
  const namespace = inodeOf(path)
  const source = open(endpoint, path, what)
  let written = 0
  let end = ''
  const interrupt = () => {
    end = 'interrupted'
  }
  process.once('SIGINT', interrupt).once('SIGTERM', interrupt)
  try {
    console.error(`capturing the packets of ${what}`)
    let isRead = await write(pcapHeader(limits.snapLength))
    while (isRead && end === '' && written < count) {
      // The socket keeps the namespace alive, so the interface may outlast the container.
      const isGone = !source.isAttached || inodeOf(path) !== namespace
      const frames = source.read(isGone ? 0 : waitMs).slice(0, count - written)
      if (frames.length > 0) isRead = await write(Buffer.concat(frames.map(pcapRecord)))
      else if (isGone) end = 'the container has stopped or left the network'
      written += frames.length
      // Signal handlers run only when the event loop turns.
      await setImmediate()
    }
    const dropped = written < count ? source.countDropped() : 0
    const losses = dropped === 0 ? '' : `, ${dropped} missed because the reader was too slow`
    const reason = end === '' || end === 'interrupted' ? '' : `; ${end}`
    console.error(`${written} packets captured${losses}${reason}`)
  } finally {
    source.close()
  }
}

function open(endpoint: Endpoint, path: string, what: string): PacketCapture {
  const gone = new CommandError(`the interface of ${what} does not exist; see midonet status`)
  try {
    const hostEnd = openLinks().find(endpoint.interface ?? '')
    if (hostEnd === undefined) throw gone
    return inNamespace(reachSandbox(path), () => {
      // The path of a CNI namespace may contain a process id that has been reused.
      const link = openLinks()
        .list()
        .find(({ index, peerIndex }) => index === hostEnd.peerIndex && peerIndex === hostEnd.index)
      if (link === undefined) throw gone
      return new PacketCapture(link.index)
    })
  } catch (error) {
    if (!(error instanceof SystemCallError)) throw error
    if (error.code === 'ENOENT') throw gone
    const isDenied = error.code === 'EPERM' || error.code === 'EACCES'
    const remedy = isDenied ? '; run the command as root on the host' : ''
    throw new CommandError(`cannot capture the packets of ${what}: ${error.message}${remedy}`)
  }
}

function inodeOf(path: string): number | undefined {
  try {
    return statSync(reachSandbox(path)).ino
  } catch {
    return undefined
  }
}

/** Writes to standard output. Returns false if the reader has ended. @throws CommandError */
function write(bytes: Uint8Array): Promise<boolean> {
  // The callback receives the error. Without a listener, the stream would also throw it.
  if (process.stdout.listenerCount('error') === 0) process.stdout.on('error', () => undefined)
  return new Promise((resolve, reject) => {
    process.stdout.write(bytes, (error) => {
      if (!error || Reflect.get(error, 'code') === 'EPIPE') resolve(!error)
      else reject(new CommandError(`cannot write the capture: ${error.message}`))
    })
  })
}
