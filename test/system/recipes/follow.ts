/** Runs the commands of a guide on the shared engine. */
import { midonetCommand } from '../../lab/bundle.ts'
import { shell } from '../../lab/docker/shared-engine.ts'
import { image } from '../../lab/engine.ts'
import { examplesOf } from '../../lab/install/manual.ts'

const prelude = `midonet() { ${midonetCommand} "$@"; }; docker() { /usr/bin/docker "$@"; }`
const server = `sh -c 'echo served >/www/index.html; httpd -p 81 -h /www; exec httpd -f -h /www'`

/** `IMAGE` serves HTTP on the ports 80 and 81, and `VPN_IMAGE` only sleeps. @throws EngineError */
export async function follow(page: string, heading?: string): Promise<void> {
  const stopped = `--stop-timeout 0 ${image}`
  for (const { commands } of examplesOf(page, heading)) {
    const script = commands.replace('VPN_IMAGE', `${stopped} sleep 1000`)
    await shell(`${prelude}\n${script.replace('IMAGE', `${stopped} ${server}`)}`)
  }
}
