/**
 * The doctor's connectivity test: a TCP stream between two temporary containers. Each container is a process
 * in its own network namespace, which the agent attaches through CNI.
 */

import { type ChildProcess, fork } from 'node:child_process'
import { once } from 'node:events'
import { statSync } from 'node:fs'
import { doctorNetwork as network, doctorSubnets as subnets } from '../../names/doctor-names.ts'
import type { Client } from '../client.ts'
import type { EndpointRequest, EndpointResponse } from './doctor-endpoint.ts'
import { CommandError } from './error.ts'

const limits = {
  bytes: 256 * 1024 * 1024,
  /** The time limit for each request to an endpoint. */
  responseMs: 15_000,
} as const

interface CheckResult {
  readonly state: 'ok' | 'problem' | 'not tried'
  readonly detail: string
}

/** Runs the test and removes the containers afterwards. */
export async function checkConnectivity(client: Client): Promise<CheckResult> {
  if (process.getuid?.() !== 0)
    return { state: 'not tried', detail: 'the connectivity test requires root' }
  const endpoints: TestEndpoint[] = []
  try {
    for (const name of ['a', 'b'])
      endpoints.push(await startEndpoint(`${network}-${process.pid}-${name}`))
    const addresses = await attachAll(client, endpoints)
    const [server, sender] = endpoints
    const [address] = addresses
    if (server === undefined || sender === undefined || address === undefined)
      return { state: 'problem', detail: 'the agent assigned no address to the test containers' }
    await send(server, { kind: 'listen' })
    const { port } = await send(server, { kind: 'port' })
    const { ms } = await send(sender, { kind: 'send', address, port, bytes: limits.bytes })
    const rate = (limits.bytes * 8) / ms / 1e6
    return { state: 'ok', detail: `${rate.toFixed(1)} Gbit/s between two test containers` }
  } finally {
    for (const endpoint of endpoints) {
      await call(client, 'DEL', endpoint, subnets[0]).catch(() => undefined)
      endpoint.child.kill('SIGKILL')
    }
  }
}

interface TestEndpoint {
  readonly name: string
  readonly child: ChildProcess
}

async function startEndpoint(name: string): Promise<TestEndpoint> {
  const child = fork(new URL('./doctor-endpoint.js', import.meta.url), { stdio: 'inherit' })
  const endpoint = { name, child }
  await send(endpoint, { kind: 'ready' })
  return endpoint
}

/** Sends a request to an endpoint and returns its response. */
async function send(endpoint: TestEndpoint, request: EndpointRequest): Promise<EndpointResponse> {
  const signal = AbortSignal.timeout(limits.responseMs)
  const responded = once(endpoint.child, 'message', { signal })
  endpoint.child.send(request)
  try {
    const [response] = (await responded) as [EndpointResponse]
    if (response.error === undefined) return response
    throw new CommandError(`test containers: ${response.error}`)
  } catch (error) {
    if (!signal.aborted) throw error
    throw new CommandError('two test containers cannot reach each other; check midonet status')
  }
}

/** Attaches the endpoints to the first candidate subnet that the agent accepts, and returns their addresses. */
async function attachAll(
  client: Client,
  endpoints: readonly TestEndpoint[],
): Promise<readonly string[]> {
  let lastError: unknown
  for (const subnet of subnets)
    try {
      const addresses: string[] = []
      for (const endpoint of endpoints) addresses.push(await call(client, 'ADD', endpoint, subnet))
      return addresses
    } catch (error) {
      lastError = error
      for (const endpoint of endpoints) await call(client, 'DEL', endpoint, subnet)
    }
  throw lastError
}

interface Attached {
  readonly error?: { readonly msg: string }
  readonly result?: { readonly ips: readonly { readonly address: string }[] }
}

/** Sends the same request as `midonet-cni`, and returns the assigned address. */
async function call(
  client: Client,
  command: 'ADD' | 'DEL',
  { name, child }: TestEndpoint,
  subnet: string,
): Promise<string> {
  const path = `/proc/${child.pid}/ns/net`
  const { dev: device, ino: inode } = statSync(path)
  const response = (await client.call('POST', '/cni', {
    command,
    network,
    container: name,
    ifname: 'eth0',
    netns: { path, pid: child.pid, fd: 0, device, inode },
    config: { name: network, type: 'midonet-cni', internal: true, subnet },
  })) as Attached
  if (response.error !== undefined) throw new CommandError(response.error.msg)
  return response.result?.ips[0]?.address.split('/')[0] ?? ''
}
