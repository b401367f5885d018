/**
 * A stream between two containers that are made for it: processes with network namespaces of their own, which
 * the agent attaches as it does any runtime's.
 */
import { type ChildProcess, fork } from 'node:child_process'
import { once } from 'node:events'
import { statSync } from 'node:fs'
import type { Client } from '../client.ts'
import type { FromEnd, ToEnd } from './doctor-endpoint.ts'
import { CommandError } from './error.ts'

const limits = {
  bytes: 256 * 1024 * 1024,
  /** Until an end has done what it is asked. */
  answerMs: 15_000,
} as const

/** One that is likely to be free; a test network meets no other. */
const subnets = ['198.18.77.0/24', '198.19.77.0/24', '10.255.77.0/24'] as const
const network = 'midonet-doctor'

interface Found {
  readonly state: 'ok' | 'problem' | 'not tried'
  readonly detail: string
}

export async function streamBetweenEnds(client: Client): Promise<Found> {
  if (process.getuid?.() !== 0)
    return { state: 'not tried', detail: 'test containers are for root only; try sudo' }
  const ends: End[] = []
  try {
    for (const name of ['a', 'b']) ends.push(await startEnd(`${network}-${process.pid}-${name}`))
    const addresses = await attachAll(client, ends)
    const [server, sender] = ends
    const [address] = addresses
    if (server === undefined || sender === undefined || address === undefined)
      return { state: 'problem', detail: 'the agent has given no address' }
    await ask(server, { kind: 'listen' })
    const { port } = await ask(server, { kind: 'port' })
    const { ms } = await ask(sender, { kind: 'send', address, port, bytes: limits.bytes })
    const rate = (limits.bytes * 8) / ms / 1e6
    return { state: 'ok', detail: `two test containers: ${rate.toFixed(1)} Gbit/s` }
  } finally {
    for (const end of ends) {
      await call(client, 'DEL', end, subnets[0]).catch(() => undefined)
      end.child.kill('SIGKILL')
    }
  }
}

interface End {
  readonly name: string
  readonly child: ChildProcess
}

async function startEnd(name: string): Promise<End> {
  const child = fork(new URL('./doctor-endpoint.js', import.meta.url), { stdio: 'inherit' })
  const end = { name, child }
  await ask(end, { kind: 'ready' })
  return end
}

/** Sends a request; resolves with the answer. */
async function ask(end: End, request: ToEnd): Promise<FromEnd> {
  const signal = AbortSignal.timeout(limits.answerMs)
  const answered = once(end.child, 'message', { signal })
  end.child.send(request)
  try {
    const [answer] = (await answered) as [FromEnd]
    if (answer.error === undefined) return answer
    throw new CommandError(`test containers: ${answer.error}`)
  } catch (error) {
    if (!signal.aborted) throw error
    throw new CommandError('test containers do not reach each other')
  }
}

/** Their addresses, of the first subnet that the host has no use for. */
async function attachAll(client: Client, ends: readonly End[]): Promise<readonly string[]> {
  let refused: unknown
  for (const subnet of subnets)
    try {
      const addresses: string[] = []
      for (const end of ends) addresses.push(await call(client, 'ADD', end, subnet))
      return addresses
    } catch (error) {
      refused = error
      for (const end of ends) await call(client, 'DEL', end, subnet)
    }
  throw refused
}

interface Attached {
  readonly error?: { readonly msg: string }
  readonly result?: { readonly ips: readonly { readonly address: string }[] }
}

/** As `midonet-cni` asks. */
async function call(
  client: Client,
  command: 'ADD' | 'DEL',
  { name, child }: End,
  subnet: string,
): Promise<string> {
  const path = `/proc/${child.pid}/ns/net`
  const { dev: device, ino: inode } = statSync(path)
  const answer = (await client.call('POST', '/cni', {
    command,
    network,
    container: name,
    ifname: 'eth0',
    netns: { path, pid: child.pid, fd: 0, device, inode },
    config: { name: network, type: 'midonet-cni', internal: true, subnet },
  })) as Attached
  if (answer.error !== undefined) throw new CommandError(answer.error.msg)
  return answer.result?.ips[0]?.address.split('/')[0] ?? ''
}
