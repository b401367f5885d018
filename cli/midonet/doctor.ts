/**
 * `midonet doctor`: tries what containers need, and says of each thing that does not work what to do. It
 * leaves nothing behind: what it makes in the topology, and its two test containers, it removes.
 */

import { spawnSync } from 'node:child_process'
import { readFileSync } from 'node:fs'
import { request } from 'node:http'
import { release } from 'node:os'
import { readSettings } from '../../agent/settings.ts'
import type { Status } from '../../agent/status/status.ts'
import { table } from '../../agent/status/status.ts'
import { version } from '../../agent/version.ts'
import { errorMessage } from '../../text/error.ts'
import type { Client } from '../client.ts'
import { streamBetweenEnds } from './doctor-stream.ts'

const limits = {
  /** Of Linux: its eBPF is what the embedded datapath needs. */
  kernel: [5, 10],
  dockerMs: 5_000,
  /** A change that takes longer keeps containers waiting. */
  storeMs: 500,
} as const

export interface Finding {
  readonly what: string
  readonly state: 'ok' | 'problem' | 'not tried'
  /** What was found; of a problem with what to do. */
  readonly detail: string
}

type Found = Omit<Finding, 'what'>

/** `isHere` when the agent is this host's: only then can its Docker and containers be tried. */
export async function examine(
  client: Client,
  { isHere }: { readonly isHere: boolean },
): Promise<readonly Finding[]> {
  const findings: Finding[] = []
  const look = async (what: string, find: () => Promise<Found> | Found) => {
    try {
      findings.push({ what, ...(await find()) })
    } catch (error) {
      findings.push({ what, state: 'problem', detail: errorMessage(error) })
    }
  }
  // The agent's own answer, of the same version.
  const ask = async () => (await client.call('GET', '/status')) as Status
  const elsewhere: Found = { state: 'not tried', detail: 'only on the host itself' }
  let status: Status | undefined
  await look('agent', async () => {
    status = await ask()
    return judgeAgent(status)
  })
  await look('kernel', () => judgeKernel(status))
  await look('docker', () => (isHere ? judgeDocker() : elsewhere))
  await look('firewall', () => (isHere ? judgeFirewall(status) : elsewhere))
  await look('store', () => judgeStore(client))
  await look('tunnels', () => judgeTunnels(status))
  await look('stream', () => (isHere ? streamBetweenEnds(client) : elsewhere))
  const told = new Set(findings.map(({ detail }) => detail))
  for (const problem of status?.problems ?? [])
    if (!told.has(problem)) findings.push({ what: 'status', state: 'problem', detail: problem })
  return findings
}

export function formatFindings(findings: readonly Finding[]): string {
  const problems = findings.filter(({ state }) => state === 'problem').length
  const rows = findings.map(({ what, state, detail }) => [
    state === 'problem' ? 'PROBLEM' : state,
    what,
    detail,
  ])
  const last = problems === 0 ? 'all well' : problems === 1 ? '1 problem' : `${problems} problems`
  return [...table(['', '', ''], rows).slice(1), '', last].join('\n')
}

function judgeAgent({ ready, version: running, problems }: Status): Found {
  if (!ready) return { state: 'problem', detail: `not ready: ${problems[0] ?? 'it is starting'}` }
  const other = running === version ? '' : `; this command is ${version}, start the agent again`
  return { state: other === '' ? 'ok' : 'problem', detail: `${running}, ready${other}` }
}

function judgeKernel(status: Status | undefined): Found {
  const kernel = status?.versions.kernel ?? release()
  const [major = 0, minor = 0] = kernel.split(/[.-]/).map(Number)
  const [leastMajor, leastMinor] = limits.kernel
  if (major < leastMajor || (major === leastMajor && minor < leastMinor))
    return {
      state: 'problem',
      detail: `Linux ${kernel} is too old: ${limits.kernel.join('.')} or later`,
    }
  if (status === undefined) return { state: 'ok', detail: `Linux ${kernel}` }
  const { kind, why } = status.datapath
  if (kind === 'none') return { state: 'problem', detail: `nothing forwards packets: ${why}` }
  return { state: 'ok', detail: `Linux ${kernel}, ${kind} forwards` }
}

interface DockerInfo {
  readonly ServerVersion?: string
  readonly Plugins?: { readonly Network?: readonly string[] | null }
}

async function judgeDocker(): Promise<Found> {
  const { dockerSocket, pluginSocket } = readSettings(process.env)
  let info: DockerInfo
  try {
    info = await askDocker(dockerSocket, '/info')
  } catch (error) {
    const code = error instanceof Error && 'code' in error ? error.code : undefined
    if (code === 'ENOENT') return { state: 'not tried', detail: `no Docker at ${dockerSocket}` }
    return {
      state: 'problem',
      detail: `Docker does not answer at ${dockerSocket}: ${errorMessage(error)}; look at its log`,
    }
  }
  const name = pluginSocket
    .split('/')
    .at(-1)
    ?.replace(/\.sock$/, '')
  return { state: 'ok', detail: `Docker ${info.ServerVersion}, driver ${name}` }
}

function askDocker(socketPath: string, path: string): Promise<DockerInfo> {
  return new Promise((resolve, reject) => {
    const sent = request({ socketPath, path }, (answer) => {
      const parts: Buffer[] = []
      answer.on('data', (part: Buffer) => parts.push(part))
      answer.on('end', () => {
        try {
          resolve(JSON.parse(Buffer.concat(parts).toString()))
        } catch (error) {
          reject(error)
        }
      })
      answer.on('error', reject)
    })
    sent.setTimeout(limits.dockerMs, () => sent.destroy(new Error('it took too long')))
    sent.on('error', reject)
    sent.end()
  })
}

/** Whether the host forwards what containers send outside, and has the rules for it. */
function judgeFirewall(status: Status | undefined): Found {
  if (!status?.uplinks.length) return { state: 'not tried', detail: 'no network has a way out yet' }
  if (readFileSync('/proc/sys/net/ipv4/ip_forward', 'utf8').trim() !== '1')
    return {
      state: 'problem',
      detail:
        'the host forwards nothing: sysctl -w net.ipv4.ip_forward=1, and look who turns it off',
    }
  const { status: code, stderr } = spawnSync('nft', ['list', 'table', 'inet', 'midonet'], {
    encoding: 'utf8',
    env: { ...process.env, PATH: `${process.env.PATH}:/usr/sbin:/sbin` },
  })
  if (code === 0)
    return { state: 'ok', detail: 'the host forwards, and has the rules of the way out' }
  const why = stderr?.trim() || 'nft does not run'
  return { state: 'problem', detail: `the rules of the way out are not there: ${why}` }
}

/** Writes and removes an object that nobody uses. */
async function judgeStore(client: Client): Promise<Found> {
  const id = `doctor-${process.pid}-${Date.now()}`
  const startMs = performance.now()
  await client.transact([{ op: 'create', kind: 'chain', value: { id } }])
  await client.transact([{ op: 'delete', kind: 'chain', id }])
  const tookMs = Math.round((performance.now() - startMs) / 2)
  if (tookMs <= limits.storeMs) return { state: 'ok', detail: `a change takes ${tookMs} ms` }
  const advice = 'look at the disks of its machines, and the network between them'
  return { state: 'problem', detail: `a change takes ${tookMs} ms: ${advice}` }
}

function judgeTunnels(status: Status | undefined): Found {
  const forwarder = status?.forwarding?.forwarder
  const dead = forwarder?.tunnels.find(({ problem }) => problem !== undefined)
  if (dead !== undefined)
    return { state: 'problem', detail: `tunnel ${dead.interface}: ${dead.problem}` }
  const paths = forwarder?.paths ?? []
  const poor = paths.filter(({ isSilent, mtu }) => isSilent || mtu !== 0)
  if (paths.length === 0) return { state: 'not tried', detail: 'no other host' }
  // Each is told among the problems of the agent.
  const detail = `${paths.length - poor.length} of ${paths.length} hosts get full-size packets`
  return { state: poor.length === 0 ? 'ok' : 'problem', detail }
}
