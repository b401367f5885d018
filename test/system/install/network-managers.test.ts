/** NetworkManager, systemd-networkd and dhcpcd of Debian 12 leave the agent's interfaces alone. */
import { mkdirSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import test from 'ava'
import { unmanagedFiles } from '../../../packaging/unmanaged.ts'
import { fixture } from '../../fixture.ts'
import { BareMachine } from '../../lab/install/bare-machine.ts'
import { commandsOf } from '../../lab/install/manual.ts'
import { linksBySource } from '../../lab/link-names.ts'
import { eventually } from '../../wait.ts'

const names = [...new Set(Object.values(linksBySource).flat())]
/** The only interface that the network managers may configure. */
const control = 'mnet0'

let machine: BareMachine
test.after.always(() => machine?.close())

/** The network managers start only after the machine is offline. Each veth pair ends in the namespace `peers`. */
const prepare = fixture(async () => {
  machine = new BareMachine()
  await machine.start('bookworm', 'systemd')
  const installation = await machine.sh(`systemctl mask NetworkManager; apt-get update
apt-get install -y --no-install-recommends network-manager dhcpcd-base iproute2`)
  if (installation.endsWith('(failed)')) throw new Error(installation)
  await machine.goOffline()
  for (const [path, text] of Object.entries(unmanagedFiles)) {
    mkdirSync(dirname(join(machine.root, path)), { recursive: true })
    writeFileSync(join(machine.root, path), text)
  }
  const links = await machine.sh(`systemctl start dbus; ip netns add peers
for name in ${control} ${names.join(' ')}; do
  ip link add name $name up type veth peer name $name netns peers; ip -n peers link set dev $name up
done`)
  if (links !== '') throw new Error(links)
})

/** Returns the test's interfaces that the output of a script names. */
async function namedBy(script: string): Promise<readonly string[]> {
  const words = (await machine.sh(script)).split(/[\s:]+/)
  return [control, ...names].filter((name) => words.includes(name))
}

test.serial('dhcpcd skips the interfaces with the line of the installation guide', async (t) => {
  t.timeout(15 * 60_000)
  await prepare()
  await machine.sh('echo "denyinterfaces veth*" >>/etc/dhcpcd.conf')
  // The machine has no udev, for which dhcpcd would wait.
  const started = () =>
    namedBy('timeout 5 dhcpcd --nodev -4 -B -d -c /bin/true 2>&1 | grep PREINIT')
  t.deepEqual(await started(), [control, ...names])
  const heading = 'Exclude the interfaces from network managers'
  t.is(await machine.sh(commandsOf('docs/how-to/install.md', heading).join('')), '')
  t.deepEqual(await started(), [control])
})

test.serial('systemd-networkd skips the interfaces despite a file that matches all', async (t) => {
  t.timeout(15 * 60_000)
  await prepare()
  t.teardown(() => machine.sh('systemctl stop systemd-networkd.socket systemd-networkd'))
  await machine.sh(`printf '[Match]\\nType=ether\\n' >/etc/systemd/network/10-all.network
systemctl start systemd-networkd`)
  await eventually(t, () => namedBy('networkctl list | grep -v unmanaged'), [control])
  t.deepEqual(await namedBy('networkctl list | grep unmanaged'), names)
})

test.serial("NetworkManager skips the interfaces despite the administrator's list", async (t) => {
  t.timeout(15 * 60_000)
  await prepare()
  await machine.sh(`printf '[keyfile]\\nunmanaged-devices=interface-name:eth9\\n' >/etc/NetworkManager/conf.d/own.conf
systemctl unmask NetworkManager; systemctl start NetworkManager`)
  await eventually(t, () => namedBy('nmcli -t device | grep -v unmanaged'), [control])
  t.deepEqual(await namedBy('nmcli -t device | grep unmanaged'), names)
})
