/** Problems of the agent process, of the host's own network and of the paths to other hosts. */
import type { Catalog, Failure } from './catalog.ts'

/** The catalog of agent and host problems. */
export const agentProblems = {
  'agent-starting': () => 'the agent is starting',
  'forwarding-stopped': ({ reason }: Failure) => `forwarding is not running: ${reason}`,
  'flow-state-unsaved': ({ reason }: Failure) =>
    `the connection state cannot be saved, so a restart of the agent would end some connections: ${reason}; ` +
    'free space or fix the permissions in the run directory',
  'task-failed': (p: Failure & { task: string }) =>
    `the agent's task ${p.task} keeps failing: ${p.reason}; the agent repeats it until it succeeds`,
  'task-stalled': (p: { task: string; minutes: number }) =>
    `the agent's task ${p.task} has not finished for ${p.minutes} min; restart the agent`,
  'check-failed': (p: Failure & { component: string }) =>
    `the state of ${p.component} is unknown: ${p.reason}; restart the agent if this persists`,
  'assertion-failed': ({ statement }: { statement: string }) =>
    `the agent expected that ${statement}; restart it, and please report this as a bug`,
  'underlay-address-missing': ({
    underlay,
    isSetting,
  }: {
    underlay: string
    isSetting: boolean
  }) =>
    isSetting
      ? `no interface of this host has an address in ${underlay} (MIDONET_UNDERLAY), so other hosts are ` +
        'unreachable; add such an address, or change the setting'
      : `no interface of this host has ${underlay}, its address in the cluster, so other hosts are ` +
        'unreachable; add the address again, or run: midonet cluster address ADDRESS',
  'subnet-overlap': (p: {
    network: string
    subnets: readonly string[]
    owner: string
    cidr: string
  }) =>
    `network ${p.network} (${p.subnets.join(' ')}) overlaps ${p.owner} (${p.cidr}), so some addresses ` +
    'are unreachable; change one of the two subnets',
  'tunnel-port-of-swarm': ({ port, remedy }: { port: number; remedy: string }) =>
    `the tunnels use UDP port ${port}, which Swarm needs for its overlay networks, so one of the two fails; ${remedy}`,
  'host-unreachable': ({ host, remedy }: { host: string; remedy: string }) =>
    `host ${host} is unreachable through the tunnel; check its agent and the underlay network, and ${remedy}`,
  'path-mtu-too-small': (p: { host: string; mtu: number; expected: number }) =>
    `the path MTU to host ${p.host} is ${p.mtu} bytes instead of ${p.expected}, so larger packets get ` +
    'ICMP errors; raise the MTU of the underlay, or lower the MTU of the networks',
} satisfies Catalog
