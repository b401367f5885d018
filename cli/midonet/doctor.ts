/** `midonet doctor`, which checks the host, Docker, the agent and the connectivity. */

import { release } from 'node:os'
import { summarizeEncryption } from '../../cluster/encryption/status.ts'
import { version } from '../../core/version.ts'
import type { Status } from '../../diagnostics/status/status.ts'
import { doctorNetwork } from '../../names/doctor-names.ts'
import { table } from '../../text/table.ts'
import { dnsProxyAddress } from '../../topology/policy/list.ts'
import { errorMessage } from '../../values/error.ts'
import type { Client } from '../client.ts'
import { readStatus } from './agent-command.ts'
import { checkDocker } from './doctor-engine.ts'
import type { CheckResult, Finding } from './doctor-finding.ts'
import { checkConnectivity } from './doctor-stream.ts'

const limits = {
  /** The oldest Linux version that supports the eBPF datapath. */
  kernel: [5, 10],
  /** A slower store write noticeably delays container starts. */
  storeMs: 500,
} as const

/** The agent's problems that belong to a check. They replace the check, so that each cause is listed once. */
const codesOf: Readonly<Record<string, RegExp>> = {
  agent: /^(agent-starting|forwarding-stopped)$/,
  dns: /^dns-(forwarder|upstream)-/,
  docker: /^docker-(not-responding|sync-failed)$/,
  encryption: /^encryption-/,
  firewall: /^(firewall|gateway-failed|forwarding-disabled)/,
  store: /^(store|etcd|replica)-|-store$/,
  tunnels: /^(tunnel-|underlay-|path-mtu-|host-unreachable)/,
}

/** Runs all checks. Docker and connectivity can only be checked on the agent's host (`isHere`). */
export async function runChecks(
  client: Client,
  { isHere }: { readonly isHere: boolean },
): Promise<readonly Finding[]> {
  const findings: Finding[] = []
  let status: Status | undefined
  let unlisted: readonly Finding[] = []
  const check = async (what: string, find: () => Promise<CheckResult> | CheckResult) => {
    const known = unlisted.filter(({ code = '' }) => codesOf[what]?.test(code))
    unlisted = unlisted.filter((problem) => !known.includes(problem))
    try {
      const results = known.length > 0 ? known : [await find()]
      findings.push(
        ...results.map(({ state, detail, code }) => ({
          what,
          state,
          detail,
          ...(code && { code }),
        })),
      )
    } catch (error) {
      findings.push({ what, state: 'problem', detail: errorMessage(error) })
    }
  }
  let failure: unknown
  try {
    status = await readStatus(client, { check: true })
    unlisted = problemsOf(status)
  } catch (error) {
    failure = error
  }
  const remote: CheckResult = { state: 'not tried', detail: "run this command on the agent's host" }
  const withAgent = (find: (status: Status) => Promise<CheckResult> | CheckResult) => () =>
    status?.ready === true
      ? find(status)
      : ({ state: 'not tried', detail: 'this check requires the agent' } as const)
  await check('agent', () =>
    status ? checkAgent(status) : { state: 'problem', detail: errorMessage(failure) },
  )
  await check('kernel', () => checkKernel(status))
  await check('docker', () => (isHere ? checkDocker() : remote))
  await check('firewall', withAgent(checkFirewall))
  await check('dns', withAgent(checkDns))
  await check(
    'store',
    withAgent(() => checkStore(client)),
  )
  await check('tunnels', withAgent(checkTunnels))
  if (status?.encryption !== undefined) await check('encryption', withAgent(checkEncryption))
  const isStoreBroken = findings.some(({ what, state }) => what === 'store' && state === 'problem')
  await check(
    'stream',
    withAgent(({ managedPlugin }) => {
      if (managedPlugin)
        return { state: 'not tried', detail: 'the managed plugin cannot attach test containers' }
      if (isStoreBroken) return { state: 'not tried', detail: 'this check requires the store' }
      return isHere ? checkConnectivity(client) : remote
    }),
  )
  return [...findings, ...unlisted]
}

function problemsOf({ problemDetails }: Status): readonly Finding[] {
  return problemDetails.map(({ code, message }) => ({
    what: 'status',
    state: 'problem',
    detail: message,
    code,
  }))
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
  if (status?.ready !== true) return { state: 'ok', detail: `Linux ${kernel}` }
  const { kind } = status.datapath
  return { state: 'ok', detail: `Linux ${kernel}, datapath ${kind}` }
}

/** Reports on the agent's own check, which has just restored its rules and evaluated the other firewalls. */
function checkFirewall({ uplinks }: Status): CheckResult {
  if (uplinks.length === 0) return { state: 'not tried', detail: 'no network has an uplink yet' }
  return {
    state: 'ok',
    detail: 'the rules are in place, and no other forward chain drops all traffic',
  }
}

/** Reports on the agent's own check, which has just sent a query to the forwarder. */
function checkDns({ dnsForwarder, managedPlugin }: Status): CheckResult {
  const setting = `"dns": ["${dnsProxyAddress}"]`
  switch (dnsForwarder?.state) {
    case 'default':
      return {
        state: 'ok',
        detail: `all containers use ${dnsProxyAddress}, so egress lists need no dns line`,
      }
    case 'pending':
      return {
        state: 'warning',
        detail: `the settings of dockerd have changed; restart Docker to apply ${setting}`,
      }
    case 'not-first':
      return {
        state: 'warning',
        detail: `egress lists still need a dns line; make ${dnsProxyAddress} the first DNS server of dockerd`,
      }
    case 'on':
      return { state: 'ok', detail: `the forwarder answers at ${dnsProxyAddress}` }
    default: {
      const also = managedPlugin ? 'MIDONET_DNS_FORWARDER=on, and ' : ''
      return {
        state: 'not tried',
        detail: `optional: with ${also}${setting} in daemon.json, egress lists need no dns line`,
      }
    }
  }
}

/** Measures the write latency of the store by creating and deleting an unused chain. */
async function checkStore(client: Client): Promise<CheckResult> {
  const id = `${doctorNetwork}-${process.pid}-${Date.now()}`
  const startMs = performance.now()
  await client.transact([{ op: 'create', kind: 'chain', value: { id } }])
  await client.transact([{ op: 'delete', kind: 'chain', id }])
  const tookMs = Math.round((performance.now() - startMs) / 2)
  if (tookMs <= limits.storeMs) return { state: 'ok', detail: `a write takes ${tookMs} ms` }
  const advice = "check the store's disks and the network between its members"
  return { state: 'problem', detail: `a write takes ${tookMs} ms; ${advice}` }
}

function checkTunnels({ forwarding }: Status): CheckResult {
  const { length } = forwarding?.forwarder?.paths ?? []
  if (length === 0) return { state: 'not tried', detail: 'there are no other hosts' }
  return { state: 'ok', detail: `${length} of ${length} hosts receive full-size packets` }
}

function checkEncryption({ encryption }: Status): CheckResult {
  if (encryption === undefined) return { state: 'not tried', detail: 'encryption is off' }
  const { warnings, peers } = encryption
  const others = peers.flatMap(({ host, state }) =>
    state === 'encrypted' ? [] : `${host}: ${state}`,
  )
  const notes = [...others, ...warnings]
  const detail = [summarizeEncryption(encryption), ...notes].join('; ')
  return { state: notes.length === 0 ? 'ok' : 'warning', detail }
}
