import test from 'ava'
import { BareMachine } from '../../lab/install/bare-machine.ts'
import { cloneTree } from '../../lab/install/clone.ts'
import { commandsOf } from '../../lab/install/manual.ts'

const [up, down] = commandsOf('README.md', 'Quick start')[0]?.split('\n') ?? []
const traces = `dpkg-query -W -f '\${Package}\\n'; find /etc /run /usr /var -xdev -iname '*midonet*'
ls -A tree; ls /sys/class/net | grep -v outer0`

for (const [suite, init, bringsNode] of [
  ['bookworm', 'none', true],
  ['trixie', 'systemd', false],
] as const)
  test.serial(
    `Debian ${suite}, init ${init}: up, up again offline, down, and nothing is left`,
    async (t) => {
      t.timeout(29 * 60_000)
      const machine = new BareMachine()
      t.teardown(() => machine.close())
      await machine.start(suite, init)
      cloneTree(`${machine.root}/root/tree`)
      const before = await machine.sh(traces)
      const said = await machine.sh(`cd tree; ${up}`)
      t.regex(
        said,
        /across the router: midonet-red1 -> 10\.2\./,
        await machine.sh('tail /var/log/midonet-*'),
      )
      t.is(said.includes('Node.js 24'), bringsNode)
      t.regex(await machine.sh('midonet status'), /no problems/)
      await machine.goOffline()
      t.regex(await machine.sh(`docker rm -f midonet-blue1; cd tree; ${up}`), /across the router/)
      t.regex(await machine.sh(`cd tree; ${down}`), /the host is restored/)
      t.is(await machine.sh(traces), before)
    },
  )
