/** A machine whose agent serves the Docker API proxy as its guide describes. */
import type { ExecutionContext } from 'ava'
import { parseJson } from '../../../text/json.ts'
import { type Engine, image, type Result } from '../../lab/engine.ts'
import { examplesOf, outputPattern, sectionOf } from '../../lab/install/manual.ts'

export const guide = 'docs/how-to/docker-api-proxy.md'

const settingsText = /```jsonc\n(.*?)```/s.exec(sectionOf(guide, 'Enable the proxy'))?.[1] ?? ''
export const proxySocket: string = Object(parseJson(settingsText)).dockerProxySocket
export const proxySettings = { MIDONET_DOCKER_PROXY_SOCKET: proxySocket }

/** A command that serves the text `served` on port 80. */
export const serve = 'echo served >/www/index.html; exec httpd -f -h /www'

/** Runs a script with the Docker CLI of the machine's engine. Contexts are stored in the machine. */
export function runScript(engine: Engine, script: string): Promise<Result> {
  const variables = ['PATH=/usr/bin:/usr/sbin', 'DOCKER_CONFIG=/run/docker-config']
  return engine.run('env', '-u', 'DOCKER_HOST', ...variables, 'sh', '-ec', script)
}

/** Runs a script whose Docker clients use the proxy. */
export function runProxied(engine: Engine, script: string): Promise<Result> {
  return runScript(engine, `export DOCKER_HOST=unix://${proxySocket}\n${script}`)
}

/** Runs the commands below a heading of the guide, and compares their output. */
export async function followGuide(
  t: ExecutionContext,
  engine: Engine,
  heading: string,
  adapt = (commands: string) => commands.replace('IMAGE', `${image} sh -c '${serve}'`),
): Promise<void> {
  for (const { commands, output } of examplesOf(guide, heading)) {
    const { code, stdout, stderr } = await runScript(engine, adapt(commands))
    t.is(code, 0, `${commands}: ${stderr}`)
    if (output !== undefined) t.regex(stdout, outputPattern(output))
  }
}
