/**
 * The running containers of a machine. They are read from the kernel, which is cheaper than Docker's API and also
 * works while Docker is down or still starting containers.
 */
import { existsSync, readdirSync, readFileSync } from 'node:fs'
import { SocketAddress } from 'node:net'
import type { Engine } from '../engine.ts'
import { namesOf, networkKeyOf, networkOf } from './application.ts'
import { Station } from './station.ts'

/** The fields of `docker inspect` that the history test reads. */
export interface Inspected {
  readonly Name: string
  readonly Config: { readonly Labels: Readonly<Record<string, string>> }
  readonly HostConfig: { readonly NetworkMode: string }
  readonly NetworkSettings: {
    readonly Networks: Readonly<
      Record<
        string,
        {
          readonly Aliases: string[] | null
          readonly MacAddress: string
          readonly DriverOpts: Record<string, string> | null
        }
      >
    >
  }
}

function formatIpv6(hex: string): string {
  return new SocketAddress({ address: hex.replace(/\w{4}(?!$)/g, '$&:'), family: 'ipv6' }).address
}

/** One run of a container. */
export class Container extends Station {
  readonly service: string
  /** The index of its host. */
  readonly host: number
  /** Whether `compose run` has started it, so that it has neither the service's alias nor its published port. */
  readonly isOneOff: boolean
  /** Whether it is the service's `pre_start` hook, which has the alias but not the published port. */
  readonly isHook: boolean
  /** Whether it belongs to the project of replicas.ts instead of the application. */
  readonly isOfReplicas: boolean
  /** Whether it has started under the agent of the latest release. */
  isExempt = false
  readonly #pid: string
  addresses: readonly string[] = []
  /** The network with the default route, which Docker chooses. */
  gateway: string | undefined
  inspected: Inspected | undefined
  /** The names that the agent may know it by. They include the names before and after a change. */
  possibleNames: readonly string[]
  /** The DNS names that it has asked for, and the answers that it keeps. */
  readonly asked = new Set<string>()
  readonly cache = new Map<string, string>()

  constructor(id: string, pid: string, environment: string, host: number) {
    super(id, `/proc/${pid}/ns/net`)
    this.#pid = pid
    this.host = host
    this.service = /SERVICE=(\w+)/.exec(environment)?.[1] ?? ''
    this.isOneOff = environment.includes('ONE_OFF=')
    this.isHook = environment.includes('HOOK=')
    this.isOfReplicas = environment.includes('REPLICAS=')
    this.possibleNames = this.isOneOff ? [this.service] : namesOf(this.service)
    this.serve('::')
  }

  get name(): string {
    return this.inspected?.Name.slice(1) ?? this.service
  }

  /** Returns the names that Docker has for it on a network. */
  namesOn(network: string): readonly string[] {
    const all = Object.entries(this.inspected?.NetworkSettings.Networks ?? {})
    const [, attachment] = all.find(([name]) => networkKeyOf(name) === network) ?? []
    return attachment === undefined ? [] : [this.name, ...(attachment.Aliases ?? [])]
  }

  /** Returns the addresses of a name in its hosts file. */
  readHostsFile(name: string): readonly string[] {
    const lines = readFileSync(`/proc/${this.#pid}/root/etc/hosts`, 'utf8').split('\n')
    return lines
      .map((line) => line.split(/\s+/))
      .flatMap(([address = '', ...names]) => (names.includes(name) ? address : []))
  }

  /** Reads the addresses and the default route. @throws if the container has ended */
  refresh(): void {
    const read = (table: string) => readFileSync(`/proc/${this.#pid}/net/${table}`, 'utf8')
    const [, hex] = /^\S+\t0{8}\t(\w{8})/m.exec(read('route')) ?? []
    this.gateway = hex && networkOf(Buffer.from(hex, 'hex').reverse().join('.'))
    // Node.js omits an interface without a carrier, but the probes must also try a closed one.
    const four = read('fib_trie').match(/[\d.]+(?=\n\s+\/32 host LOCAL)/g) ?? []
    const six = (read('if_inet6').match(/^\w{32}/gm) ?? []).map(formatIpv6)
    this.addresses = [...new Set([...four, ...six.sort()])].filter(networkOf)
  }
}

export class Containers {
  readonly #engine: Engine
  readonly #host: number
  /** The keys are the IDs of the container and of its process. */
  readonly #running = new Map<string, Container>()
  readonly #runsRelease: () => boolean

  constructor(engine: Engine, host: number, runsRelease: () => boolean) {
    this.#runsRelease = runsRelease
    this.#host = host
    this.#engine = engine
  }

  /** The application's containers in an order that a replay reproduces. */
  get all(): readonly Container[] {
    const keyOf = ({ service, name }: Container) => `${service} ${name}`
    return [...this.#running.values()]
      .filter(({ isOfReplicas }) => !isOfReplicas)
      .sort((a, b) => keyOf(a).localeCompare(keyOf(b)))
  }

  get replicas(): readonly Container[] {
    return [...this.#running.values()].filter(({ isOfReplicas }) => isOfReplicas)
  }

  scan(): void {
    const hierarchy = existsSync('/sys/fs/cgroup/pids') ? '/sys/fs/cgroup/pids' : '/sys/fs/cgroup'
    const root = `${hierarchy}${this.#engine.cgroup}`
    const ids = existsSync(root) ? readdirSync(root).filter((name) => name.length === 64) : []
    const found = new Set(ids.map((id) => this.#read(root, id)))
    for (const [key, container] of this.#running)
      if (!found.has(container)) {
        container.close()
        this.#running.delete(key)
      }
  }

  /** Reads the names from Docker. A container that has just ended has none. */
  async inspect(): Promise<void> {
    this.scan()
    for (const container of this.all)
      container.inspected = await this.#engine
        .askDocker<Inspected>(`/containers/${container.id}/json`)
        .catch(() => undefined)
  }

  close(): void {
    for (const container of this.#running.values()) container.close()
    this.#running.clear()
  }

  #read(root: string, id: string): Container | undefined {
    try {
      const [pid = ''] = readFileSync(`${root}/${id}/cgroup.procs`, 'utf8').split('\n')
      let container = this.#running.get(`${id} ${pid}`)
      if (container === undefined) {
        // The runtime's own process lacks this variable, so no probe precedes the container's program.
        const environment = readFileSync(`/proc/${pid}/environ`, 'utf8')
        if (!/(^|\0)SERVICE=/.test(environment)) return undefined
        container = new Container(id, pid, environment, this.#host)
        container.isExempt = this.#runsRelease()
        this.#running.set(`${id} ${pid}`, container)
      }
      container.refresh()
      return container
    } catch (error) {
      // The container can end between any two reads.
      const { code = '' } = error as NodeJS.ErrnoException
      if (['ENOENT', 'ESRCH', 'ENODEV', 'EINVAL', 'EACCES'].includes(code)) return undefined
      throw error
    }
  }
}
