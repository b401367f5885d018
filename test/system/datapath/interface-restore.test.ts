/** The return of a borrowed interface to the host, also if the kernel rejects a part of it. */
import { execFileSync } from 'node:child_process'
import test from 'ava'
import { borrow, restore } from '../../../datapath/linux/interface-restore.ts'
import { NetlinkSocket } from '../../../datapath/linux/netlink.ts'
import { disableIpv6, raiseLink, routeProtocol } from '../../../datapath/linux/rtnetlink.ts'
import { interfaceIndex } from '../../../datapath/linux/syscall.ts'
import { findFilter, removeClsact } from '../../../datapath/linux/tc.ts'
import { enterFreshNetwork } from '../../lab/datapath/tap-port.ts'

enterFreshNetwork()
const links = new NetlinkSocket(routeProtocol)
const sh = (script: string) => execFileSync('sh', ['-ec', script], { encoding: 'utf8' })
const describe = () => sh('ip -d address show dev lent; ip link show lent; tc qdisc show dev lent')

let index = 0
let warnings: string[] = []
console.error = (text) => warnings.push(text)

test.serial.beforeEach(() => {
  sh(`ip link del lent 2>/dev/null || true
    ip link add lent type veth peer name other
    ip link set lent alias rack
    echo 0 >/proc/sys/net/ipv6/conf/lent/disable_ipv6
    ip address add fd05::1/64 dev lent nodad`)
  index = interfaceIndex('lent')
  warnings = []
  borrow(links, index, 'lent', true)
  disableIpv6('lent')
  raiseLink(links, index)
})

test.serial('an interface gets its settings and addresses back', (t) => {
  t.regex(describe(), /PROMISC.*clsact/s)
  t.notRegex(describe(), /inet6 fd05::1/)
  restore(links, index)
  t.regex(describe(), /inet6 fd05::1\/64.*alias rack/s)
  t.notRegex(describe(), /PROMISC|clsact|,UP/)
  t.deepEqual(warnings, [])
})

test.serial('a qdisc or an address that the user has already restored is no error', (t) => {
  sh(`tc qdisc del dev lent clsact
    ip link set lent down
    echo 0 >/proc/sys/net/ipv6/conf/lent/disable_ipv6
    ip address add fd05::1/64 dev lent nodad`)
  restore(links, index)
  t.regex(describe(), /inet6 fd05::1\/64.*alias rack/s)
  t.deepEqual(warnings, [])
})

test.serial('an interface that has gone is no error', (t) => {
  sh('ip link del lent')
  restore(links, index)
  removeClsact(links, index)
  t.is(findFilter(links, index, 'ingress'), undefined)
  t.deepEqual(warnings, [])
})

test.serial('an address that the kernel rejects is reported', (t) => {
  // The kernel turns IPv6 off below an MTU of 1280.
  sh('ip link set lent mtu 1000')
  restore(links, index)
  t.regex(describe(), /alias rack/)
  t.is(warnings.length, 1)
  t.regex(warnings[0] ?? '', /cannot restore the address fd05::1\/64 of lent .*ip address add/)
})

test.serial('a failed request is not taken for a missing interface or qdisc', (t) => {
  const closed = new NetlinkSocket(routeProtocol)
  closed.close()
  t.throws(() => removeClsact(closed, index), { code: 'EBADF' })
  restore(closed, index)
  t.regex(warnings.join(), /cannot restore the settings of interface \d+ .*EBADF/)
})
