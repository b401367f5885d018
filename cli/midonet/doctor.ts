/**
 * `midonet doctor`: checks everything that containers depend on, and suggests a remedy for each problem. The
 * command removes the topology objects and the test containers that it creates.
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
import { checkConnectivity } from './doctor-stream.ts'

const limits = {
  /** The oldest Linux version that supports the eBPF datapath. */
  kernel: [5, 10],
  dockerMs: 5_000,
  /** A slower store write noticeably delays container starts. */
  storeMs: 500,
} as const

/** The result of one check. `--json` prints these fields. */
export interface Finding {
  readonly what: string
  readonly state: 'ok' | 'problem' | 'not tried'
  /** The observation, followed by a remedy if it is a problem. */
  readonly detail: string
}

type CheckResult = Omit<Finding, 'what'>

/** Runs all checks. Docker, the firewall and connectivity can only be checked on the agent's host (`isHere`). */
export async function runChecks(
  client: Client,
  { isHere }: { readonly isHere: boolean },
): Promise<readonly Finding[]> {
  const findings: Finding[] = []
  const check = async (what: string, find: () => Promise<CheckResult> | CheckResult) => {
    try {
      findings.push({ what, ...(await find()) })
    } catch (error) {
      findings.push({ what, state: 'problem', detail: errorMessage(error) })
    }
  }
  const readStatus = async () => (await client.call('GET', '/status')) as Status
  const remote: CheckResult = { state: 'not tried', detail: "run this command on the agent's host" }
  const noAgent: CheckResult = { state: 'not tried', detail: 'this check requires the agent' }
  let status: Status | undefined
  await check('agent', async () => {
    status = await readStatus()
    return checkAgent(status)
  })
  await check('kernel', () => checkKernel(status))
  await check('docker', () => (isHere ? checkDocker() : remote))
  await check('firewall', () => (isHere ? checkFirewall(status) : remote))
  await check('store', () => (status === undefined ? noAgent : checkStore(client)))
  await check('tunnels', () => checkTunnels(status))
  await check('stream', () => {
    if (status === undefined) return noAgent
    return isHere ? checkConnectivity(client) : remote
  })
  const reported = new Set(findings.map(({ detail }) => detail))
  for (const problem of status?.problems ?? [])
    if (!reported.has(problem)) findings.push({ what: 'status', state: 'problem', detail: problem })
  return findings
}

/** Formats the results as a table with a summary line. */
export function formatFindings(findings: readonly Finding[]): string {
  const problems = findings.filter(({ state }) => state === 'problem').length
  const rows = findings.map(({ what, state, detail }) => [
    state === 'problem' ? 'PROBLEM' : state,
    what,
    detail,
  ])
  const last =
    problems === 0 ? 'no problems found' : problems === 1 ? '1 problem' : `${problems} problems`
  return [...table(['', '', ''], rows).slice(1), '', last].join('\n')
}

function checkAgent({ ready, version: running, problems }: Status): CheckResult {
  if (!ready)
    return { state: 'problem', detail: `not ready: ${problems[0] ?? 'the agent is starting'}` }
  const other =
    running === version ? '' : `; the client version is ${version}, so restart the agent`
  return { state: other === '' ? 'ok' : 'problem', detail: `version ${running}, ready${other}` }
}

function checkKernel(status: Status | undefined): CheckResult {
  const kernel = status?.versions.kernel ?? release()
  const [major = 0, minor = 0] = kernel.split(/[.-]/).map(Number)
  const [leastMajor, leastMinor] = limits.kernel
  if (major < leastMajor || (major === leastMajor && minor < leastMinor))
    return {
      state: 'problem',
      detail: `Linux ${kernel} is too old; upgrade to ${limits.kernel.join('.')} or later`,
    }
  if (status === undefined) return { state: 'ok', detail: `Linux ${kernel}` }
  const { kind, why } = status.datapath
  if (kind === 'none') return { state: 'problem', detail: `no datapath is running: ${why}` }
  return { state: 'ok', detail: `Linux ${kernel}, datapath ${kind}` }
}

interface DockerInfo {
  readonly ServerVersion?: string
  readonly Plugins?: { readonly Network?: readonly string[] | null }
}

async function checkDocker(): Promise<CheckResult> {
  const { dockerSocket, pluginSocket } = readSettings(process.env)
  let info: DockerInfo
  try {
    info = await queryDocker(dockerSocket, '/info')
  } catch (error) {
    const code = error instanceof Error && 'code' in error ? error.code : undefined
    if (code === 'ENOENT')
      return { state: 'not tried', detail: `the Docker socket ${dockerSocket} does not exist` }
    return {
      state: 'problem',
      detail: `Docker is not responding at ${dockerSocket}: ${errorMessage(error)}; check Docker's log`,
    }
  }
  const name = pluginSocket
    .split('/')
    .at(-1)
    ?.replace(/\.sock$/, '')
  return { state: 'ok', detail: `Docker ${info.ServerVersion}, driver ${name}` }
}

function queryDocker(socketPath: string, path: string): Promise<DockerInfo> {
  return new Promise((resolve, reject) => {
    const sent = request({ socketPath, path }, (response) => {
      const parts: Buffer[] = []
      response.on('data', (part: Buffer) => parts.push(part))
      response.on('end', () => {
        try {
          resolve(JSON.parse(Buffer.concat(parts).toString()))
        } catch (error) {
          reject(error)
        }
      })
      response.on('error', reject)
    })
    sent.setTimeout(limits.dockerMs, () => sent.destroy(new Error('the request timed out')))
    sent.on('error', reject)
    sent.end()
  })
}

/** Checks that the host forwards IPv4 and has the nftables rules for egress. */
function checkFirewall(status: Status | undefined): CheckResult {
  if (!status?.uplinks.length) return { state: 'not tried', detail: 'no network has an uplink yet' }
  if (readFileSync('/proc/sys/net/ipv4/ip_forward', 'utf8').trim() !== '1')
    return {
      state: 'problem',
      detail:
        'IP forwarding is disabled; run sysctl -w net.ipv4.ip_forward=1 and find the program that disables it',
    }
  const { status: code, stderr } = spawnSync('nft', ['list', 'table', 'inet', 'midonet'], {
    encoding: 'utf8',
    env: { ...process.env, PATH: `${process.env.PATH}:/usr/sbin:/sbin` },
  })
  if (code === 0)
    return { state: 'ok', detail: 'IP forwarding is enabled and the nftables table exists' }
  const why = stderr?.trim() || 'cannot run nft; install nftables'
  return { state: 'problem', detail: `cannot read the nftables table inet midonet: ${why}` }
}

/** Measures the write latency of the store by creating and deleting an unused chain. */
async function checkStore(client: Client): Promise<CheckResult> {
  const id = `doctor-${process.pid}-${Date.now()}`
  const startMs = performance.now()
  await client.transact([{ op: 'create', kind: 'chain', value: { id } }])
  await client.transact([{ op: 'delete', kind: 'chain', id }])
  const tookMs = Math.round((performance.now() - startMs) / 2)
  if (tookMs <= limits.storeMs) return { state: 'ok', detail: `a write takes ${tookMs} ms` }
  const advice = "check the store's disks and the network between its members"
  return { state: 'problem', detail: `a write takes ${tookMs} ms; ${advice}` }
}

function checkTunnels(status: Status | undefined): CheckResult {
  const forwarder = status?.forwarding?.forwarder
  const dead = forwarder?.tunnels.find(({ problem }) => problem !== undefined)
  if (dead !== undefined)
    return { state: 'problem', detail: `tunnel ${dead.interface}: ${dead.problem}` }
  const paths = forwarder?.paths ?? []
  const poor = paths.filter(({ isSilent, mtu }) => isSilent || mtu !== 0)
  if (paths.length === 0) return { state: 'not tried', detail: 'there are no other hosts' }
  // The agent's status has a separate problem for each affected host.
  const detail = `${paths.length - poor.length} of ${paths.length} hosts receive full-size packets`
  return { state: poor.length === 0 ? 'ok' : 'problem', detail }
}
