/**
 * The packages that `./quickstart --down` removes and keeps, with the real apt on a bare Debian. Stubs replace
 * Node.js and Docker, so the script installs only the network tools and then fails to build.
 */
import { cpSync } from 'node:fs'
import { join } from 'node:path'
import test, { type ExecutionContext } from 'ava'
import { project } from '../../../packaging/project.ts'
import { BareMachine } from '../../lab/install/bare-machine.ts'

const install = 'apt-get install -y --no-install-recommends'
const stubs =
  'cd /usr/local/bin; ln -s /bin/true node; ln -s /bin/true docker; ln -s /bin/false npm'

async function start(t: ExecutionContext) {
  t.timeout(15 * 60_000)
  const machine = new BareMachine()
  t.teardown(() => machine.close())
  await machine.start('bookworm', 'none')
  cpSync(join(project, 'quickstart'), `${machine.root}/root/quickstart`)
  t.is(await machine.sh(stubs), '')
  return {
    sh: (script: string) => machine.sh(script),
    up: async () => t.regex(await machine.sh('./quickstart'), /npm could not install/),
    packages: async () => (await machine.sh(`dpkg-query -W -f '\${Package} '`)).trim().split(' '),
  }
}

test.serial(
  'down keeps the packages that the user installed, and their dependencies',
  async (t) => {
    const { sh, up, packages } = await start(t)
    const before = await packages()
    await up()
    t.notRegex(await sh('apt-get -s autoremove'), /^Remv/m, 'the packages are not unused meanwhile')
    // The script has installed the libraries of conntrack, and busybox-static itself.
    t.notRegex(await sh(`${install} conntrack busybox-static`), /\(failed\)$/)
    const output = await sh('./quickstart --down')
    t.deepEqual(
      (await packages()).filter((name) => !before.includes(name)),
      ['busybox-static', 'conntrack', 'libmnl0', 'libnetfilter-conntrack3', 'libnfnetlink0'],
      output,
    )
    t.regex(
      output,
      /kept packages .*: busybox-static libmnl0 libnetfilter-conntrack3 libnfnetlink0\n/,
    )
    t.notRegex(output, /the host is restored|\(failed\)/)
    t.is(await sh("find /etc /var -xdev -name '*midonet*'"), '')
    await sh('apt-get purge -y --autoremove conntrack busybox-static')
    t.deepEqual(await packages(), before)

    await up()
    t.regex(await sh('./quickstart --down'), /the host is restored/)
    t.deepEqual(await packages(), before)
  },
)

test.serial('down keeps and reports a package whose configuration existed before', async (t) => {
  const { sh, up } = await start(t)
  await sh(`apt-get update; ${install} nftables; echo '# mine' >>/etc/nftables.conf
apt-get remove -y --autoremove nftables`)
  await up()
  const output = await sh('./quickstart --down')
  t.regex(output, /kept the changes to packages that existed before: nftables\n/)
  t.notRegex(output, /the host is restored|\(failed\)/)
  t.regex(await sh('cat /etc/nftables.conf'), /# mine/)
})
