/** The systems that the loads compare: MidoNet's forwarder, ovs-vswitchd and OVN. Each bridges mda and mdb. */
import { type ChildProcess, spawn, spawnSync } from 'node:child_process'
import { mkdirSync, readFileSync, writeFileSync } from 'node:fs'
import { uptime } from 'node:os'
import { createInterface } from 'node:readline'
import { aclFlows } from './flow-world.ts'
import { groupAcls, groupFlows, groupStations } from './group-world.ts'

/** The guest lacks something, or what was started failed. */
export class LoadError extends Error {
  override readonly name = 'LoadError'
  readonly code = 'NOT_STARTED'
}

/** Starts MidoNet's forwarder and returns its ready line. @throws LoadError */
export async function startOurs(
  policy: string,
): Promise<[ChildProcess, { flows: number; adoptMs: number }]> {
  const script = new URL('flow-agent.js', import.meta.url).pathname
  const child = spawn(process.execPath, [script, policy], { stdio: ['ignore', 'pipe', 'inherit'] })
  for await (const line of createInterface({ input: child.stdout }))
    if (line.startsWith('READY ')) return [child, JSON.parse(line.slice(6))]
  throw new LoadError('our agent ended before it was ready')
}

const environment = {
  OVS_RUNDIR: '/tmp/ovs',
  OVS_LOGDIR: '/tmp/ovs',
  OVS_DBDIR: '/tmp/ovs',
  OVN_RUNDIR: '/tmp/ovs',
  OVN_LOGDIR: '/tmp/ovs',
}

/** Returns the flows that ovs-vswitchd skipped because of its flow limit. @throws LoadError */
export function countUnkept(): number {
  const counter = ['coverage/read-counter', 'upcall_flow_limit_hit']
  return Number(runTool('ovs-appctl', counter, environment))
}

const peerFlows: Readonly<Record<string, () => string>> = { acl: aclFlows, group: groupFlows }

/** Starts Open vSwitch with a bridge of both interfaces, and returns its process id. @throws LoadError */
export function startPeer(policy: string): number {
  startSwitch()
  run('ovs-vsctl', 'add-br', 'br0', '--', 'add-port', 'br0', 'mda', '--', 'add-port', 'br0', 'mdb')
  const flows = peerFlows[policy]?.()
  if (flows !== undefined) {
    writeFileSync('/tmp/ovs/flows', flows)
    run('ovs-ofctl', 'add-flows', 'unix:/tmp/ovs/br0.mgmt', '/tmp/ovs/flows')
  }
  return Number(readFileSync('/tmp/ovs/ovs-vswitchd.pid', 'utf8'))
}

/** Starts OVN with a logical switch of both interfaces, and the group's ACLs. @throws LoadError */
export function startOvn(): void {
  startSwitch()
  const north = startDatabase('nb', '/usr/share/ovn/ovn-nb.ovsschema')
  const south = startDatabase('sb', '/usr/share/ovn/ovn-sb.ovsschema')
  const nbctl = (...words: readonly string[]) => run('ovn-nbctl', `--db=${north}`, ...words)
  // The clock jumps in a guest that counts instructions, which must not trigger liveness timeouts.
  nbctl('init', '--', 'set', 'NB_Global', '.', 'options:northd_probe_interval=0')
  run('ovn-sbctl', `--db=${south}`, 'init')
  const settings = [
    ...[`ovn-remote=${south}`, 'ovn-encap-type=geneve', 'ovn-encap-ip=127.0.0.1', 'system-id=one'],
    ...['ovn-openflow-probe-interval=0', 'ovn-remote-probe-interval=0'],
  ].map((setting) => `external-ids:${setting}`)
  run('ovs-vsctl', 'set', 'open', '.', ...settings)
  run('ovs-vsctl', 'add-br', 'br-int', '--', 'set', 'bridge', 'br-int', 'fail-mode=secure')
  nbctl('ls-add', 'ls')
  for (const { port, link, mac, address } of groupStations) {
    nbctl('lsp-add', 'ls', port, '--', 'lsp-set-addresses', port, `${mac} ${address}`)
    const named = ['set', 'interface', link, `external-ids:iface-id=${port}`]
    run('ovs-vsctl', 'add-port', 'br-int', link, '--', ...named)
  }
  nbctl(...groupAcls().flatMap((acl) => ['--', 'acl-add', 'ls', ...acl]))
  run('ovn-northd', `--ovnnb-db=${north}`, `--ovnsb-db=${south}`, '--pidfile', '--detach')
  run('ovn-controller', 'unix:/tmp/ovs/db.sock', '--pidfile', '--detach')
  for (const { port } of groupStations) nbctl('wait-until', 'Logical_Switch_Port', port, 'up=true')
  nbctl('--wait=hv', 'sync')
}

/** ovs-vswitchd 3.1 counts no CPUs in the first ten seconds after boot, and then loses all upcalls. */
const leastUptimeS = 11

function startSwitch(): void {
  run('sleep', Math.max(0, leastUptimeS - uptime()).toFixed(1))
  mkdirSync('/tmp/ovs', { recursive: true })
  const database = startDatabase('db', '/usr/share/openvswitch/vswitch.ovsschema')
  run('ovs-vsctl', '--no-wait', 'init')
  run('ovs-vswitchd', database, '--pidfile', '--detach', '--log-file=/tmp/ovs/log')
}

/** Returns its socket address. */
function startDatabase(name: string, schema: string): string {
  const path = `/tmp/ovs/${name}`
  run('ovsdb-tool', 'create', `${path}.db`, schema)
  const places = [`--remote=punix:${path}.sock`, `--pidfile=${path}.pid`, `--unixctl=${path}.ctl`]
  run('ovsdb-server', `${path}.db`, ...places, '--detach')
  return `unix:${path}.sock`
}

function run(command: string, ...args: readonly string[]): string {
  return runTool(command, args, environment)
}

/** Runs a command to its end; what it printed. @throws LoadError */
export function runTool(
  command: string,
  args: readonly string[],
  environment: Readonly<Record<string, string>> = {},
): string {
  const env = { ...process.env, ...environment }
  const { status, stderr, stdout } = spawnSync(command, args, { env, encoding: 'utf8' })
  if (status !== 0) throw new LoadError(`${command} ${args.join(' ')}: ${stderr}${stdout}`)
  return stdout
}
