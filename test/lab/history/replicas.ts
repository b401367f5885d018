/**
 * A second project in the cluster of the history test: on each host, a member of one VIP by label and a client. A
 * stranger takes the address that a member has left.
 *
 * - Membership: only members answer, inside and at the published port, and their list keeps a stranger out.
 * - Availability: 30 seconds after an event, every request succeeds, and each running member gets some.
 */
import { dnsProxyAddress } from '../../../topology/policy/list.ts'
import { serviceFlags } from '../docker/replicas.ts'
import { EngineError, hostAddress, image } from '../engine.ts'
import { replicasNetwork, subnetsOf } from './application.ts'
import type { Container } from './containers.ts'
import { lasting } from './lasting.ts'
import type { Machine } from './machine.ts'
import type { Port } from './oracle.ts'
import { type Station, web } from './station.ts'

const limits = {
  requestMs: 2_500,
  /** With this many requests for each member, a working balancer misses one in fewer than 1 of 100,000 rounds. */
  requestsPerMember: 14,
  /** Another host can have an address only after its release has reached the store. */
  releaseMs: 30_000,
} as const

const published = 7998
const outsider = '44.1.9.9'
const ports: readonly Port[] = [web, { ...web, protocol: 'udp' }]

/** The source of requests, with the address that it dials. */
interface Caller {
  readonly name: string
  readonly station: Station
  readonly isOutside?: true
}

export class Replicas {
  /** Whether the members that start have lists. */
  hasLists = true
  /** The hosts whose member an event has stopped. */
  readonly stopped = new Set<Machine>()
  readonly counts = { answered: 0, reused: 0 }
  readonly #machines: () => readonly Machine[]
  /** The IDs of all containers that have been members, and of those among them without lists. */
  readonly #members = new Set<string>()
  readonly #open = new Set<string>()
  /** The address of the VIP, as the clients have last resolved it. */
  #address: string | undefined
  #cursor = 0

  /** `machines` returns the hosts that have power. */
  constructor(machines: () => readonly Machine[]) {
    this.#machines = machines
  }

  /** The addresses from which the project dials. */
  get sources(): readonly string[] {
    return [outsider, ...this.#running().flatMap(({ addresses }) => addresses)]
  }

  /** Creates and starts what a host lacks. It can be repeated after a failure. @throws EngineError */
  async upOn(machine: Machine): Promise<void> {
    const { engine } = machine
    if ((await engine.docker('network', 'inspect', replicasNetwork)).code !== 0) {
      const subnet = `--subnet=${subnetsOf(replicasNetwork)[0]}`
      const { code, stderr } = await engine.midonet('network', 'create', replicasNetwork, subnet)
      if (code !== 0) throw new EngineError(stderr)
    }
    const lists = (ingress: string, egress: string) => [
      `--label=org.midonet.ingress=${ingress}`,
      `--label=org.midonet.egress=${egress}`,
      `--dns=${dnsProxyAddress}`,
    ]
    await start(machine, 'client', '--restart=always', ...lists('none', 'api:80 api:80/udp'))
    if (this.stopped.has(machine)) return
    const allowed = ['client', `${outsider}/32`].map((peer) => `${peer}:80 ${peer}:80/udp`)
    const id = await start(
      machine,
      'member',
      '--restart=always',
      '--label=org.midonet.vip=api',
      `--label=org.midonet.vip.publish=${published}:80 ${published}:80/udp`,
      ...(this.hasLists ? lists(allowed.join(' '), 'none') : []),
    )
    if (id === undefined) return
    if (!this.hasLists) this.#open.add(id)
  }

  /** Replaces the member of a host, as `compose up` does after a change. */
  async replaceOn(machine: Machine): Promise<void> {
    await machine.engine.mustDocker('rm', '--force', 'replicas-member-1')
    await this.upOn(machine)
  }

  /** Stops the member of one host, and gives its address to a stranger on another or the same one. */
  async handOver(from: Machine, to: Machine): Promise<void> {
    const address = await from.engine.address('replicas-member-1', replicasNetwork)
    this.stopped.add(from)
    await from.engine.mustDocker('stop', 'replicas-member-1')
    const [failure] = await lasting(limits.releaseMs, async () => {
      await to.engine.docker('rm', '--force', 'replicas-stranger-1')
      return start(to, 'stranger', `--ip=${address}`).then(
        () => [],
        (error) => [String(error)],
      )
    })
    if (failure !== undefined) throw new EngineError(failure)
    this.counts.reused++
  }

  /** Makes one request, which may fail. Returns the violations of membership. */
  async probe(): Promise<string[]> {
    const strangers = this.#running('stranger').map((station) => ({ name: 'stranger', station }))
    const callers = [...this.#callers(), ...strangers]
    const caller = callers[this.#cursor++ % callers.length]
    const port = ports[Math.floor(this.#cursor / callers.length) % ports.length] ?? web
    const server = caller && (await this.#ask(caller, port))
    if (caller === undefined || server === undefined) return []
    if (caller.name === 'stranger' && !this.#open.has(server))
      return [`safety: a stranger has passed the list of a member, over ${port.protocol}`]
    return this.#findStranger(caller, server)
  }

  /** Returns what is wrong with a full round of requests. `canResolve` is false while an agent is down. */
  async tryAll(canResolve = true): Promise<string[]> {
    const machines = this.#machines()
    const lacking = machines.flatMap((machine) =>
      ['client', ...(this.stopped.has(machine) ? [] : ['member'])]
        .filter((role) => !this.#running(role).some(({ host }) => host === machine.index))
        .map((role) => `the ${role} of the VIP does not run on ${machine.name}`),
    )
    if (lacking.length > 0) return lacking
    const unresolved = canResolve ? await this.#resolve() : []
    if (unresolved.length > 0) return unresolved
    const rounds = this.#callers().flatMap((caller) =>
      ports.map((port) => this.#round(caller, port)),
    )
    return (await Promise.all(rounds)).flat()
  }

  async #resolve(): Promise<string[]> {
    const answers = await Promise.all(
      this.#running('client').map(async (client) => [
        `${await client.lookUpAll('api', limits.requestMs)}`,
        `${client.readHostsFile('api')}`,
      ]),
    )
    const [address = '', other] = new Set(answers.flat())
    if (other !== undefined || !/^198\.19\.[\d.]+$/.test(address))
      return [`the clients resolve the VIP's name to ${JSON.stringify(answers)}`]
    this.#address = address
    return []
  }

  async #round(caller: Caller, port: Port): Promise<string[]> {
    const members = this.#running('member')
    const idle = new Set(members)
    const what = `${port.protocol} from ${caller.name} to the VIP`
    for (let round = 0; round < limits.requestsPerMember && (round < 3 || idle.size > 0); round++)
      for (const server of await Promise.all(members.map(() => this.#ask(caller, port)))) {
        if (server === undefined) return [`a request fails over ${what}`]
        const [stranger] = this.#findStranger(caller, server)
        if (stranger !== undefined) return [stranger]
        for (const member of idle) if (member.id === server) idle.delete(member)
      }
    return [...idle].map(({ host }) => `the member on h${host + 1} gets nothing over ${what}`)
  }

  #findStranger({ name }: Caller, server: string): string[] {
    for (const { id } of this.#running('member')) this.#members.add(id)
    return this.#members.has(server) ? [] : [`membership: ${server} has answered ${name}`]
  }

  async #ask({ station, isOutside }: Caller, port: Port): Promise<string | undefined> {
    for (const { id } of this.#running('member')) this.#members.add(id)
    if (!isOutside && this.#address === undefined) return undefined
    const reached = await (isOutside
      ? station.reach(hostAddress, { ...port, number: published }, limits.requestMs, outsider)
      : station.reach(this.#address ?? '', port, limits.requestMs))
    reached?.talk?.socket.resetAndDestroy()
    if (reached !== undefined) this.counts.answered++
    return reached?.server
  }

  #callers(): readonly Caller[] {
    return [
      ...this.#running('client').map((station) => ({
        name: `the client on h${station.host + 1}`,
        station,
      })),
      ...this.#machines().flatMap(({ name, outside }) =>
        outside ? { name: `outside of ${name}`, station: outside, isOutside: true as const } : [],
      ),
    ]
  }

  #running(role?: string): readonly Container[] {
    return this.#machines()
      .flatMap(({ containers }) => containers.replicas)
      .filter(({ service }) => service === (role ?? service))
  }
}

/** Starts a container of the project. Returns its ID if it had to be created. @throws EngineError */
async function start(
  { engine }: Machine,
  role: string,
  ...flags: string[]
): Promise<string | undefined> {
  const name = `replicas-${role}-1`
  const settings = [
    ...[`--name=${name}`, `--network=${replicasNetwork}`, '--stop-signal=SIGKILL'],
    ...[`--env=SERVICE=${role}`, '--env=REPLICAS=1', ...serviceFlags('replicas', role), ...flags],
  ]
  const exists = (await engine.docker('container', 'inspect', name)).code === 0
  const id = exists
    ? undefined
    : await engine.mustDocker('create', ...settings, image, 'sleep', '1000000')
  await engine.mustDocker('start', name)
  return id
}
