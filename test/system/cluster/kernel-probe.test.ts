/** The probe of another host's kernel, through firewalls that allow only a part of it. */
import test from 'ava'
import { probeKernel } from '../../../datapath/linux/kernel-probe.ts'
import { hostName, makeCore, makeHosts, removeNamespaces, sh, underlayOf } from '../../lab/hosts.ts'

const echo = 'icmp type echo-request drop; icmpv6 type echo-request drop;'
const tcp = 'tcp dport 7381 drop;'

test('a kernel answers unless both ICMP and TCP are dropped, or it is off', async (t) => {
  makeCore(1500)
  t.teardown(removeNamespaces)
  makeHosts({ count: 3, family: 6 })
  sh('ip address replace fd77::fe/64 dev hs-store nodad')
  for (const [index, rules] of [echo, tcp, `${echo} ${tcp}`].entries())
    sh(
      `ip netns exec ${hostName(index)} nft 'table inet filter { chain in { type filter hook input priority 0; ${rules} }; }'`,
    )
  const { signal } = new AbortController()
  for (const family of [4, 6] as const) {
    const probes = [0, 1, 2, 3].map((index) => probeKernel(underlayOf(index, family), 7381, signal))
    t.deepEqual(await Promise.all(probes), [true, true, false, false])
  }
})
