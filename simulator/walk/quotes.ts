/** The identifier or quoted packet of the current ICMP message, before and after NAT. */
import type { Words6 } from '../../packet/address6.ts'
import { type IcmpQuote, readIcmpQuote, writeIcmpQuote } from '../../packet/icmp-quote.ts'
import { type Icmpv6Quote, readIcmpv6Quote, writeIcmpv6Quote } from '../../packet/icmpv6-quote.ts'
import type { AddressBook } from '../state/address-book.ts'

/** The lazily parsed ICMP payload of one simulation. */
export class Quotes {
  #isRead = false
  #quote: IcmpQuote | undefined
  /** The quote as received. IPv6 addresses are numbers in the address book. */
  #received: IcmpQuote | undefined
  #received6: Icmpv6Quote | undefined
  #book: AddressBook | undefined

  clear(): void {
    this.#isRead = false
    this.#quote = undefined
    this.#received = undefined
    this.#received6 = undefined
    this.#book = undefined
  }

  get current(): IcmpQuote | undefined {
    return this.#quote
  }

  /** Parses the quote. Returns undefined if there is none or the packet's bytes are not available. */
  read(packet: Uint8Array | undefined, isIpv6: boolean, book: AddressBook | undefined) {
    if (this.#isRead || packet === undefined) return this.#quote
    this.#isRead = true
    if (isIpv6) this.#read6(packet, book)
    else this.#received = readIcmpQuote(packet)
    this.#quote = this.#received && { ...this.#received }
    return this.#quote
  }

  #read6(packet: Uint8Array, book: AddressBook | undefined): void {
    const quote = readIcmpv6Quote(packet)
    this.#book = book
    this.#received6 = quote
    if (quote === undefined) return
    const [src, dst] = [quote.src, quote.dst].map((words) => book?.numberOf(...words) ?? 0)
    this.#received = { ...quote, src: src ?? 0, dst: dst ?? 0 }
  }

  /** The translated quote, or undefined if it is unchanged. */
  get changed(): IcmpQuote | undefined {
    const now = this.#quote
    const then = this.#received
    if (now === undefined || then === undefined) return undefined
    const isSame = now.src === then.src && now.dst === then.dst && now.ports === then.ports
    return isSame ? undefined : now
  }

  /** Returns the packet with the translated identifier or quote. */
  rewrite(packet: Uint8Array): Uint8Array {
    const quote = this.changed
    if (quote === undefined) return packet
    const received = this.#received6
    if (received === undefined) return writeIcmpQuote(packet, quote)
    const { kind, protocol, isRequest, ports } = quote
    const src = this.wordsOf(quote.src) ?? received.src
    const dst = this.wordsOf(quote.dst) ?? received.dst
    return writeIcmpv6Quote(packet, { kind, protocol, isRequest, src, dst, ports })
  }

  /** Returns the IPv6 address for a number in the quote. */
  wordsOf(number: number): Words6 | undefined {
    return this.#book?.wordsOf(number)
  }
}
