/** A real firewalld from a Debian release, started in a test machine before Docker and the agent. */

import { downloaded, type Suite } from '../../downloads/catalog.ts'
import { waitFor } from '../../wait.ts'
import { type Engine, EngineError } from '../engine.ts'

/** A D-Bus configuration that allows all messages. */
const bus = `<!DOCTYPE busconfig PUBLIC "-//freedesktop//DTD D-Bus Bus Configuration 1.0//EN"
 "http://www.freedesktop.org/standards/dbus/1.0/busconfig.dtd">
<busconfig><type>system</type><listen>unix:path=/run/dbus/system_bus_socket</listen>
<auth>EXTERNAL</auth><policy context="default"><allow user="*"/><allow own="*"/>
<allow send_destination="*" eavesdrop="true"/><allow receive_sender="*"/>
<allow send_type="method_call"/></policy></busconfig>`

/** Each call of firewall-cmd, with its duration and exit status. */
export const callLog = '/run/firewall-cmd.log'
/** If this file exists, the next call that removes an interface is killed, as after a timeout. */
export const killNextRemoval = '/run/firewall-cmd.kill'

/** The packages are only unpacked. Unless Python may save its bytecode, each call compiles all modules again. */
const withBytecode = ['env', '-u', 'PYTHONDONTWRITEBYTECODE'] as const

const firewallCmd = (root: string) => `#!/bin/bash
[[ $* == *--remove-interface* ]] && rm ${killNextRemoval} 2>/dev/null && kill $$
echo "$$ $*" >>${callLog}
${withBytecode.join(' ')} chroot ${root} /usr/bin/firewall-cmd "$@"; code=$?
echo "$$ exited with $code after $SECONDS s" >>${callLog}
exit $code`

/** Starts firewalld and puts firewall-cmd in the PATH. @throws EngineError */
export async function startFirewalld(machine: Engine, suite: Suite): Promise<void> {
  const root = downloaded(`firewalld-${suite}`)
  const { code, stderr } = await machine.run(
    'sh',
    '-c',
    `set -e; mount --bind ${root} ${root}
    for folder in /proc /sys /dev /run /tmp; do
      mkdir -p ${root}$folder; mount --rbind $folder ${root}$folder
    done
    # D-Bus resolves users by name, and unpacking the packages does not create these files.
    echo 'root:x:0:0:root:/root:/bin/sh' >${root}/etc/passwd
    echo 'root:x:0:' >${root}/etc/group
    # The permanent configuration lasts as long as the machine.
    mkdir -p /run/firewalld /run/dbus /run/firewalld-settings
    cp -a ${root}/etc/firewalld/. /run/firewalld-settings
    mount --bind /run/firewalld-settings ${root}/etc/firewalld
    mount -t tmpfs none /usr/local/sbin
    echo '${firewallCmd(root)}' >/usr/local/sbin/firewall-cmd
    chmod 755 /usr/local/sbin/firewall-cmd
    echo '${bus}' >/run/bus.conf`,
  )
  if (code !== 0) throw new EngineError(`firewalld's folder: ${stderr}`)
  const daemon = (...words: string[]) =>
    machine.spawn(...withBytecode, 'chroot', root, ...words).stderr?.resume()
  daemon('/usr/bin/dbus-daemon', '--config-file=/run/bus.conf', '--nofork', '--nopidfile')
  const output = async (command: string, ...args: string[]) => {
    const { stdout, stderr } = await machine.run(command, ...args)
    return `${stdout}${stderr}`
  }
  await waitFor('the bus', () => output('ls', '/run/dbus'), /system_bus_socket/)
  daemon('/usr/sbin/firewalld', '--nofork', '--nopid')
  // Wait for the table first, because each call of firewall-cmd starts Python.
  await waitFor(
    'the table of firewalld',
    () => output('nft', 'list', 'tables'),
    /firewalld/,
    120_000,
  )
  await waitFor('firewalld', () => output('firewall-cmd', '--state'), /^running/, 120_000)
}
