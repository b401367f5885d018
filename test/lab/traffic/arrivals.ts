/** A capture of the requests that reach containers. It shows a delivery even if no reply returns. */
import { readSync } from 'node:fs'
import { inNamespace } from '../../../datapath/linux/namespace.ts'
import { check, close, socket } from '../../../datapath/linux/syscall.ts'
import { tupleOf } from '../../../forwarder/observe/one-way.ts'
import { extractKey, protoIcmp, protoIcmpv6, protoTcp, protoUdp } from '../../../packet/extract.ts'
import { createKey, type FlowKey } from '../../../packet/flow-key.ts'
import { icmpType, ipProto, tcpFlags, tpDst } from '../../../packet/key-fields.ts'
import { tcpAck, tcpSyn } from '../../../packet/tcp.ts'
import { hasCode } from '../../../values/error.ts'
import { ports } from './responder.ts'

const [afPacket, sockRaw, sockNonblock, sockCloexec] = [17, 3, 0x800, 0x80000]
/** ETH_P_ALL in network byte order. */
const allProtocols = 0x0300

export class Arrivals {
  readonly #taps: { name: string; addresses: readonly string[]; fd: number }[] = []

  watch(name: string, namespace: string, addresses: readonly string[]): void {
    const type = sockRaw | sockNonblock | sockCloexec
    const fd = inNamespace(namespace, () => check('socket', socket(afPacket, type, allProtocols)))
    this.#taps.push({ name, addresses, fd })
  }

  /** Returns the containers that have received a request since the last call. */
  take(): readonly string[] {
    return this.#taps.flatMap(({ name, addresses, fd }) =>
      drain(fd).some((key) => isRequest(key) && addresses.includes(tupleOf(key).dst)) ? name : [],
    )
  }

  close(): void {
    for (const { fd } of this.#taps.splice(0)) close(fd)
  }
}

function drain(fd: number): readonly FlowKey[] {
  const keys: FlowKey[] = []
  const frame = Buffer.alloc(2_048)
  try {
    for (;;) {
      const key = createKey()
      if (extractKey(frame.subarray(0, readSync(fd, frame)), 0, key)) keys.push(key)
    }
  } catch (error) {
    if (hasCode(error, 'EAGAIN')) return keys
    throw error
  }
}

function isRequest(key: FlowKey): boolean {
  const protocol = ipProto(key)
  if (protocol === protoTcp) return (tcpFlags(key) & (tcpSyn | tcpAck)) === tcpSyn
  if (protocol === protoUdp) return tpDst(key) === ports.udp
  return protocol === protoIcmp
    ? icmpType(key) === 8
    : protocol === protoIcmpv6 && icmpType(key) === 128
}
