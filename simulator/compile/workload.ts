/** Compilation of the VM behind a bridge port. */
import { parseCidr, parseIp, parseMac } from '../../packet/address.ts'
import { parseCidr6, wordsOf6 } from '../../packet/address6.ts'
import { aliasesMax } from '../../topology/metadata.ts'
import type { BridgePort } from '../../topology/model.ts'
import type { Sources, VirtualMachine } from '../device/workload.ts'

/** Returns the VM of a port, or undefined if it has none. */
export function compileVm(port: BridgePort): VirtualMachine | undefined {
  return port.machine && new Vm(port)
}

/** A VM that is compiled on first use. Every host has all VMs, but validates only its local ones. */
class Vm implements VirtualMachine {
  readonly #port: BridgePort
  #compiled: VirtualMachine | undefined

  constructor(port: BridgePort) {
    this.#port = port
  }

  get mac(): number {
    return this.#compile().mac
  }

  get addresses(): readonly number[] {
    return this.#compile().addresses
  }

  get sources(): VirtualMachine['sources'] {
    return this.#compile().sources
  }

  #compile(): VirtualMachine {
    if (this.#compiled !== undefined) return this.#compiled
    const { machine, stations } = this.#port
    const { mac = '', addresses = [] } = stations?.[0] ?? {}
    this.#compiled = {
      mac: parseMac(mac) ?? 0,
      addresses: addresses.slice(0, aliasesMax).flatMap((text) => parseIp(text) ?? []),
      sources: machine?.sources && compileSources(machine.sources),
    }
    return this.#compiled
  }
}

function compileSources(
  pairs: readonly { readonly mac: string; readonly cidr: string }[],
): ReadonlyMap<number, Sources> {
  const byMac = new Map<number, Sources>()
  for (const pair of pairs) {
    const mac = parseMac(pair.mac) ?? 0
    const sources = byMac.get(mac) ?? { ipv4: [], ipv6: [] }
    byMac.set(mac, sources)
    addSource(sources, pair.cidr)
  }
  return byMac
}

/** Adds an IPv4 or IPv6 subnet. Any other text is ignored. */
export function addSource({ ipv4, ipv6 }: Sources, text: string): void {
  const cidr = parseCidr(text)
  const cidr6 = cidr === undefined ? parseCidr6(text) : undefined
  if (cidr !== undefined) ipv4.push(cidr)
  if (cidr6 !== undefined)
    ipv6.push({ words: wordsOf6(cidr6.address), prefixLength: cidr6.prefixLength })
}
