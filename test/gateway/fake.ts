/** An in-memory host with the links, commands and kernel settings that the gateway uses. */
import type { HostRoute, Link, Links, VethRequest } from '../../datapath/link.ts'
import type { CommandResult, Run, Settings } from '../../gateway/host/exec.ts'

/** Simulates the links, firewalls and kernel settings of a host. */
export class FakeHost {
  readonly #links = new Map<string, Link>()
  readonly #addresses: { readonly interface: string; readonly cidr: string }[] = []
  #routes: HostRoute[] = []
  #nextIndex = 1
  /** The text of the loaded nftables table. */
  table = ''
  /** The iptables rules, in order. */
  rules: string[] = []
  filter: readonly string[] = ['-P FORWARD ACCEPT']
  /** The rules of the legacy tables, or undefined if those are not in use. */
  legacy: string[] | undefined
  /** The bridges in Docker's nftables tables. */
  dockerBridges: readonly string[] = []
  readonly kernel = new Map<string, string>([['net/ipv4/ip_forward', '0']])
  /** The commands that are not installed. */
  readonly missing = new Set<string>()
  readonly commands: string[] = []

  readonly links: Links = {
    list: () => [...this.#links.values()],
    find: (name) => this.#links.get(name),
    createVeth: (request) => this.#createVeth(request),
    remove: (name) => this.#remove(name),
    setUp: (name) => this.#change(name, { up: true }),
    setDown: (name) => this.#change(name, { up: false }),
    setMtu: (name, mtu) => this.#change(name, { mtu }),
    addAddress: (name, cidr) => {
      this.#addresses.push({ interface: name, cidr })
    },
    removeAddress: (name, cidr) => {
      const at = this.#addresses.findIndex((one) => one.interface === name && one.cidr === cidr)
      if (at >= 0) this.#addresses.splice(at, 1)
    },
    addresses: () => this.#addresses.filter(({ cidr }) => !cidr.includes(':')),
    addresses6: () => this.#addresses.filter(({ cidr }) => cidr.includes(':')),
    setRoute: (route) => {
      this.#routes = [...this.#routes.filter(({ dst }) => dst !== route.dst), route]
    },
    removeRoute: (route) => {
      this.#routes = this.#routes.filter(({ dst }) => dst !== route.dst)
    },
    routes: () => this.#routes.filter(({ dst }) => !dst.includes(':')),
    routes6: () => this.#routes.filter(({ dst }) => dst.includes(':')),
  }

  readonly settings: Settings = {
    read: (path) => this.kernel.get(path),
    write: (path, value) => void this.kernel.set(path, value),
    tables: () => (this.legacy === undefined ? [] : ['filter']),
  }

  readonly run: Run = async (command, args, input) => {
    this.commands.push([command, ...args].join(' '))
    if (this.missing.has(command)) return { code: undefined, stdout: '', stderr: '' }
    if (command === 'nft') return this.#nft(args, input ?? '')
    if (!command.endsWith('-legacy')) return this.#iptables(args)
    return { code: 0, stdout: change(this.legacy ?? [], args).join('\n'), stderr: '' }
  }

  addLink(name: string, kind: string | undefined): void {
    const base = { mac: '02:00:00:00:00:01', mtu: 1500, up: true, peerElsewhere: false }
    this.#links.set(name, { ...base, index: this.#nextIndex++, name, kind, peerIndex: undefined })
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
    this.#links.delete(name)
    this.#routes = this.#routes.filter((route) => route.interface !== name)
    for (let at = this.#addresses.length - 1; at >= 0; at--)
      if (this.#addresses[at]?.interface === name) this.#addresses.splice(at, 1)
  }

  #change(name: string, change: Partial<Link>): void {
    const link = this.#links.get(name)
    if (link !== undefined) this.#links.set(name, { ...link, ...change })
  }

  #nft(args: readonly string[], input: string): CommandResult {
    if (args.includes('-f')) this.table = input.replace(/^(add|delete) table.*\n/gm, '')
    if (!args.includes('list')) return { code: 0, stdout: '', stderr: '' }
    if (args.includes('firewalld')) return { code: 1, stdout: '', stderr: '' }
    if (args.includes('docker-bridges')) {
      const elements = this.dockerBridges.map((name) => `"${name}" : jump in__${name}`)
      return { code: elements.length === 0 ? 1 : 0, stdout: elements.join(',\n'), stderr: '' }
    }
    if (this.table === '')
      return { code: 1, stdout: '', stderr: 'Error: No such file or directory' }
    return { code: 0, stdout: this.table, stderr: '' }
  }

  #iptables(args: readonly string[]): CommandResult {
    if (args[2] === '-P') this.filter = this.filter.map((line) => line.replace('ACCEPT', 'DROP'))
    else change(this.rules, args)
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
