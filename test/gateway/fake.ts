/** An in-memory host with the links, commands and kernel settings that the gateway uses. */
import type {
  HostEvent,
  HostRoute,
  InterfaceAddress,
  Link,
  MonitoredLinks,
  RulesetEvent,
  VethRequest,
} from '../../datapath/link.ts'
import type { CommandResult, KernelSettings, Run } from '../../gateway/host/exec.ts'
import type { MonitorRuleset } from '../../gateway/host/firewall-monitor.ts'
import { formatRuleset, parseListing } from '../../gateway/host/table.ts'

/** Simulates the links, firewalls and kernel settings of a host. */
export class FakeHost {
  /** The result of each listing of nft in JSON. */
  jsonListing: CommandResult = { code: 0, stdout: '{"nftables":[]}', stderr: '' }
  readonly #links = new Map<string, Link>()
  #addresses: InterfaceAddress[] = []
  #routes: HostRoute[] = []
  #nextIndex = 1
  #chains = new Map<string, string>()
  #events: HostEvent[] = []
  readonly #listeners = new Set<(events: readonly HostEvent[]) => void>()
  readonly #rulesetListeners = new Set<(event: RulesetEvent) => void>()
  /** The input of each `nft -f`. */
  readonly scripts: string[] = []
  /** The number of dumps of addresses and routes, and of reads of the settings of uplinks. */
  reads = 0
  /** The iptables rules, in order. */
  rules: string[] = []
  filter: readonly string[] = ['-P FORWARD ACCEPT']
  /** The listing of the IPv6 filter table. */
  filter6: string[] = ['-P FORWARD ACCEPT']
  /** The rules of the legacy tables, or undefined if those are not in use. */
  legacy: string[] | undefined
  /** The bridges in Docker's nftables tables. */
  dockerBridges: readonly string[] = []
  readonly kernel = new Map<string, string>([['net/ipv4/ip_forward', '0']])
  /** The commands that are not installed. */
  readonly missing = new Set<string>()
  readonly commands: string[] = []

  readonly links: MonitoredLinks = {
    list: () => [...this.#links.values()],
    find: (name) => this.#links.get(name),
    at: (index) => [...this.#links.values()].find((link) => link.index === index),
    createVeth: (request) => this.#createVeth(request),
    remove: (name) => this.#remove(name),
    removeInBackground: async (name) => this.#remove(name),
    setUp: (name) => this.#change(name, { up: true }),
    setDown: (name) => this.#change(name, { up: false }),
    setMtu: (name, mtu) => this.#change(name, { mtu }),
    addAddress: (name, cidr, { noPrefixRoute } = {}) => {
      const address = { interface: name, cidr, ...(noPrefixRoute && { noPrefixRoute }) }
      this.#addresses.push(address)
      this.emit({ kind: 'address', ...address, isRemoved: false })
    },
    removeAddress: (name, cidr) => {
      this.#addresses = this.#addresses.filter(
        (assigned) => assigned.interface !== name || assigned.cidr !== cidr,
      )
      this.emit({ kind: 'address', interface: name, cidr, isRemoved: true })
    },
    addresses: () => this.#dump(this.#addresses.filter(({ cidr }) => !cidr.includes(':'))),
    addresses6: () => this.#dump(this.#addresses.filter(({ cidr }) => cidr.includes(':'))),
    setRoute: (route) => {
      this.#routes = [...this.#routes.filter(({ dst }) => dst !== route.dst), route]
      this.emit({ kind: 'route', route, isRemoved: false })
    },
    removeRoute: (route) => {
      const isOther = (other: HostRoute) =>
        other.dst !== route.dst || other.interface !== route.interface
      this.#routes = this.#routes.filter(isOther)
      this.emit({ kind: 'route', route, isRemoved: true })
    },
    routes: () => this.#dump(this.#routes.filter(({ dst }) => !dst.includes(':'))),
    routes6: () => this.#dump(this.#routes.filter(({ dst }) => dst.includes(':'))),
    setReserved: () => undefined,
    reservedSubnets: () => [],
    watch: (listener) => {
      this.#listeners.add(listener)
      return () => void this.#listeners.delete(listener)
    },
    deliver: () => {
      const events = this.#events
      this.#events = []
      for (const listener of this.#listeners) listener(events)
    },
    readAll: () => undefined,
    close: () => undefined,
  }

  readonly settings: KernelSettings = {
    read: (path) => {
      if (path.includes('/mu')) this.reads++
      return this.kernel.get(path)
    },
    write: (path, value) => void this.kernel.set(path, value),
    tables: () => (this.legacy === undefined ? [] : ['filter']),
    digestLegacyTables: () => this.legacy?.join() ?? '',
  }

  readonly monitorRuleset: MonitorRuleset = (listener) => {
    this.#rulesetListeners.add(listener)
    return { poll: () => undefined, close: () => void this.#rulesetListeners.delete(listener) }
  }

  readonly run: Run = async (command, args, input) => {
    this.commands.push([command, ...args].join(' '))
    if (this.missing.has(command)) return { code: undefined, stdout: '', stderr: '' }
    if (command === 'nft') return this.#nft(args, input ?? '')
    if (command.startsWith('ip6tables')) return this.#ip6tables(args)
    if (!command.endsWith('-legacy')) return this.#iptables(args)
    return { code: 0, stdout: change(this.legacy ?? [], args).join('\n'), stderr: '' }
  }

  /** The settings of a gateway that runs on this host. */
  get access() {
    const { links, run, settings, monitorRuleset } = this
    return { links, run, settings, monitorRuleset }
  }

  /** The listing of MidoNet's nftables table. */
  get table(): string {
    return formatRuleset(this.#chains)
  }

  set table(text: string) {
    this.#chains = new Map(text === '' ? [] : parseListing(text))
    this.commit('inet midonet')
  }

  /** Reports a transaction of nftables. */
  commit(table: string): void {
    for (const listener of this.#rulesetListeners)
      listener({ kind: 'commit', tables: new Set([table]), pid: 0 })
  }

  /** Queues an event of rtnetlink. */
  emit(event: HostEvent): void {
    if (this.#listeners.size > 0) this.#events.push(event)
  }

  #dump<T>(result: T): T {
    this.reads++
    return result
  }

  addLink(name: string, kind: string | undefined): void {
    const base = { mac: '02:00:00:00:00:01', mtu: 1500, up: true, peerElsewhere: false }
    this.#links.set(name, { ...base, index: this.#nextIndex++, name, kind, peerIndex: undefined })
    this.emit({ kind: 'link', before: undefined, link: this.#links.get(name) })
  }

  #createVeth({ name, peerName, mac, peerMac, mtu }: VethRequest): void {
    const index = this.#nextIndex
    this.#nextIndex += 2
    const base = { kind: 'veth', mtu, peerElsewhere: false }
    const own = mac ?? '02:00:00:00:00:02'
    const other = peerMac ?? '02:00:00:00:00:03'
    this.#links.set(name, { ...base, name, index, peerIndex: index + 1, up: true, mac: own })
    this.#links.set(peerName, {
      ...base,
      name: peerName,
      index: index + 1,
      peerIndex: index,
      up: false,
      mac: other,
    })
  }

  #remove(name: string): void {
    const link = this.#links.get(name)
    if (link === undefined) return
    for (const other of [...this.#links.values()])
      if (other.name === name || other.index === link.peerIndex) this.#drop(other.name)
  }

  #drop(name: string): void {
    this.emit({ kind: 'link', before: this.#links.get(name), link: undefined })
    this.#links.delete(name)
    this.#routes = this.#routes.filter((route) => route.interface !== name)
    this.#addresses = this.#addresses.filter((assigned) => assigned.interface !== name)
  }

  #change(name: string, change: Partial<Link>): void {
    const before = this.#links.get(name)
    if (before === undefined) return
    const link = { ...before, ...change }
    this.#links.set(name, link)
    if (!link.up) this.#routes = this.#routes.filter((route) => route.interface !== name)
    this.emit({ kind: 'link', before, link })
  }

  #load(script: string): CommandResult {
    this.scripts.push(script)
    const [, whole] = /^add table.*\ndelete table.*\n([\s\S]*)/.exec(script) ?? []
    const chains = new Map(this.#chains)
    for (const line of whole === undefined ? script.trim().split('\n') : []) {
      const [, verb, name = '', rest = ''] = /^(\w+ \w+) inet midonet (\S+) ?(.*)/.exec(line) ?? []
      const text = chains.get(name)
      if (verb === 'add chain') chains.set(name, rest.replace(/^\{ (.*) \}$/, '$1\n'))
      else if (text === undefined) return { code: 1, stdout: '', stderr: 'Error: no such chain' }
      else if (verb === 'flush chain') chains.set(name, text.replace(/^(?!type ).*\n/gm, ''))
      else if (verb === 'add rule') chains.set(name, `${text}${rest}\n`)
      else chains.delete(name)
    }
    this.table = whole ?? formatRuleset(chains)
    return { code: 0, stdout: '', stderr: '' }
  }

  #nft(args: readonly string[], input: string): CommandResult {
    if (input.includes(' midonet-forward')) return { code: 0, stdout: '', stderr: '' }
    if (args.includes('-f')) return this.#load(input)
    if (!args.includes('list')) return { code: 0, stdout: '', stderr: '' }
    if (args.includes('-j')) return this.jsonListing
    if (args.includes('firewalld') || args.includes('midonet-forward'))
      return { code: 1, stdout: '', stderr: 'Error: No such file or directory' }
    if (args.includes('docker-bridges')) {
      const elements = this.dockerBridges.map((name) => `"${name}" : jump in__${name}`)
      if (elements.length === 0)
        return { code: 1, stdout: '', stderr: 'Error: No such file or directory' }
      return { code: 0, stdout: elements.join(',\n'), stderr: '' }
    }
    if (this.table === '')
      return { code: 1, stdout: '', stderr: 'Error: No such file or directory' }
    return { code: 0, stdout: this.table, stderr: '' }
  }

  #ip6tables(args: readonly string[]): CommandResult {
    if (args[2] === '-P') this.filter6[0] = '-P FORWARD DROP'
    else change(this.filter6, args)
    if (args[2] !== '-S') this.commit('ip6 filter')
    return { code: 0, stdout: [...this.filter6, ''].join('\n'), stderr: '' }
  }

  #iptables(args: readonly string[]): CommandResult {
    if (args[2] === '-P') this.filter = this.filter.map((line) => line.replace('ACCEPT', 'DROP'))
    else change(this.rules, args)
    if (args[2] !== '-S') this.commit('ip filter')
    return { code: 0, stdout: [...this.filter, ...this.rules, ''].join('\n'), stderr: '' }
  }
}

/** Applies an iptables command to the rules. */
function change(rules: string[], [, , verb, chain, ...rest]: readonly string[]): readonly string[] {
  const words = rest.map((word) => (word.includes(' ') ? `"${word}"` : word)).join(' ')
  const rule = `-A ${chain} ${words}`
  // A number before the rule is its position.
  const [, place, numbered] = /^(\d+) (.*)$/.exec(words) ?? []
  if (verb === '-I')
    rules.splice(placeOf(rules, chain, Number(place ?? 1)), 0, `-A ${chain} ${numbered ?? words}`)
  if (verb === '-A') rules.push(rule)
  if (verb === '-D') rules.splice(rules.indexOf(rule), 1)
  return rules
}

/** Returns the index, among all rules, of the rule with this number in a chain. */
function placeOf(rules: readonly string[], chain: string | undefined, number: number): number {
  const own = rules.flatMap((rule, at) => (rule.startsWith(`-A ${chain} `) ? [at] : []))
  return own[number - 1] ?? (own.length === 0 ? rules.length : (own.at(-1) ?? 0) + 1)
}
