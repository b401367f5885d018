/** Programs of other software that get a port's packets before the datapath does. */
import { execFileSync } from 'node:child_process'
import test from 'ava'
import { Assembler, r0 } from '../../../datapath/ebpf/assembler.ts'
import { isPreempted } from '../../../datapath/ebpf/attach.ts'
import { beginCall, loadProgram } from '../../../datapath/ebpf/bpf.ts'
import { NetlinkSocket, PayloadWriter } from '../../../datapath/linux/netlink.ts'
import {
  hasXdpProgram,
  linkHeader,
  message,
  routeProtocol,
} from '../../../datapath/linux/rtnetlink.ts'
import { check, interfaceIndex } from '../../../datapath/linux/syscall.ts'
import { ensureClsact, findFilter, setFilter } from '../../../datapath/linux/tc.ts'
import { enterFreshNetwork, TapPort } from '../../lab/datapath/tap-port.ts'

enterFreshNetwork()
const index = interfaceIndex(new TapPort('port').name)
const links = new NetlinkSocket(routeProtocol)
const program = new Assembler().mov(r0, 2).exit().finish()

test.serial("a filter counts if it runs first, also at the datapath's own priority", (t) => {
  ensureClsact(links, index)
  setFilter(links, index, 'ingress', 'own', loadProgram('own', { ...program, functions: [] }, {}))
  for (const [priority, isEarlier] of [
    [1, true],
    [0x4d4e, true],
    [0x4d4f, false],
  ] as const) {
    const filter = `dev port ingress protocol all prio ${priority} handle 2 bpf`.split(' ')
    execFileSync('tc', ['filter', 'add', ...filter, 'bytecode', '1,6 0 0 0'])
    t.is(isPreempted(links, index, 'own'), isEarlier, `priority ${priority}`)
    t.is(findFilter(links, index, 'ingress')?.name, 'own')
    execFileSync('tc', ['filter', 'del', ...filter])
    t.false(isPreempted(links, index, 'own'))
  }
})

test.serial('an XDP program is found', (t) => {
  // BPF_PROG_LOAD of BPF_PROG_TYPE_XDP, with an empty license.
  const attr = beginCall()
  attr.bytes.set([...program.code, 0], attr.buffer)
  attr.u32(0, 6).u32(4, program.code.length / 8)
  attr.pointer(8, attr.address(attr.buffer))
  attr.pointer(16, attr.address(attr.buffer + program.code.length))
  const fd = check('load', attr.call(5, 24))
  t.false(hasXdpProgram(links, index))
  // IFLA_XDP with IFLA_XDP_FD.
  const request = new PayloadWriter().bytes(linkHeader(index))
  request.nest(43, (xdp) => xdp.attributeU32(1, fd))
  links.change('attach', message.newLink, 0, request.finish())
  t.true(hasXdpProgram(links, index))
})
