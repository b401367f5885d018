/** The machine behind a bridge port, with its addresses as numbers. */
import { parseCidr, parseIp, parseMac } from '../../packet/address.ts'
import { parseCidr6, wordsOf6 } from '../../packet/address6.ts'
import { aliasesMax } from '../../topology/metadata.ts'
import type { BridgePort } from '../../topology/model.ts'
import type { Sources, VirtualMachine } from '../device/workload.ts'

/** Undefined for a port without one. */
export function compileMachine(port: BridgePort): VirtualMachine | undefined {
  return port.machine && new Machine(port)
}

/** Compiled when a packet asks: every host has all machines of a cloud, and checks those of its own. */
class Machine implements VirtualMachine {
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

/** Adds a network of either family. Other text adds nothing. */
export function addSource({ ipv4, ipv6 }: Sources, text: string): void {
  const cidr = parseCidr(text)
  const cidr6 = cidr === undefined ? parseCidr6(text) : undefined
  if (cidr !== undefined) ipv4.push(cidr)
  if (cidr6 !== undefined)
    ipv6.push({ words: wordsOf6(cidr6.address), prefixLength: cidr6.prefixLength })
}
