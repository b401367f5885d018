/** Web services in a Swarm, and a client that opens one connection per request. */
import { waitFor } from '../../wait.ts'
import { type Engine, hostAddress, image } from '../engine.ts'
import type { SwarmMachines } from './swarm-machines.ts'

/** Serves its container's name. */
export const web = ['sh', '-c', 'hostname >/www/index.html; exec httpd -f -p 80 -h /www'] as const

const mirrorScript = `mkdir /www/cgi-bin
cd /www/cgi-bin
cat >index.cgi <<'.'
#!/bin/sh
echo Content-Type: text/plain
echo
echo $(hostname) $REMOTE_ADDR
.
chmod 755 index.cgi
exec httpd -f -p 0.0.0.0:80 -h /www`

/** A server that responds with its host name and the client's address. */
export const mirror = ['sh', '-c', mirrorScript] as const

/** Creates a web service on the network `net`. The options precede the image. */
export async function createWeb(
  swarm: SwarmMachines,
  name: string,
  ...options: readonly string[]
): Promise<void> {
  await createService(swarm.leader, name, web, '--network', 'net', ...options)
  await swarm.converged(name)
}

/** Creates a service without waiting for it. A task's host name is its node and its slot, such as `m1-2`. */
export async function createService(
  manager: Engine,
  name: string,
  command: readonly string[],
  ...options: readonly string[]
): Promise<void> {
  const grace = ['--restart-delay', '500ms', '--no-resolve-image', '--detach', '--quiet']
  const end = options.includes('--stop-grace-period') ? [] : ['--stop-grace-period', '1s']
  const names = ['--name', name, '--hostname', '{{.Node.Hostname}}-{{.Task.Slot}}']
  const words = ['service', 'create', ...names, ...grace, ...end, ...options, image]
  await manager.mustDocker(...words, ...command)
}

/** Resolves a name in the container `client` of a machine. */
export async function lookUpName(engine: Engine, name: string): Promise<readonly string[]> {
  const { stdout } = await engine.exec('client', 'nslookup', name)
  return [...stdout.matchAll(/Address: (10\.110\.[\d.]+)/g)].map((match) => match[1] ?? '').sort()
}

/** The sorted host names of the tasks that a service is to have. */
export async function tasksOf(manager: Engine, service: string): Promise<readonly string[]> {
  const words = ['-f', 'desired-state=running', '--format', '{{.Node}}-{{.Name}}', service]
  const tasks = await manager.mustDocker('service', 'ps', ...words)
  return tasks.replaceAll(`${service}.`, '').split('\n').sort()
}

/** The address of a service on a network, once Swarm has allocated it. */
export async function vipOf(manager: Engine, name: string): Promise<string> {
  const format = '{{range .Endpoint.VirtualIPs}}{{.Addr}} {{end}}'
  const ours = /10\.11\d\.[\d.]+/
  const addresses = () => manager.mustDocker('service', 'inspect', '-f', format, name)
  return ours.exec(await waitFor(`the VIP of ${name}`, addresses, ours))?.[0] ?? ''
}

/** The result of a request that was refused or timed out. */
export const noAnswer = 'no answer'

/** Makes requests until one fails, one connection each, and prints a line for each. */
function requests(address: string, port: number, count: number): readonly string[] {
  const script = `for _ in $(busybox seq ${count}); do
  page=$(printf 'GET / HTTP/1.0\\r\\n\\r\\n' | busybox nc -w 5 ${address} ${port} | busybox tail -n 1)
  echo "\${page:-${noAnswer}}"
  [ -n "$page" ] || break
done`
  return ['sh', '-c', script]
}

/** With this many requests for each task, a working balancer misses one in fewer than 1 of 100,000 calls. */
const requestsPerTask = 14

function distinctLines(text: string): readonly string[] {
  return [...new Set(text.trim().split('\n'))].sort()
}

/** The answer of the web server at an address to the container `client`. */
export async function askWeb(engine: Engine, address: string): Promise<string> {
  return (await engine.exec('client', ...requests(address, 80, 1))).stdout.trim() || noAnswer
}

/** The distinct answers that `client` gets from an address with this many tasks. A failure is one of them. */
export async function answersAt(
  engine: Engine,
  address: string,
  tasks: number,
): Promise<readonly string[]> {
  const { stdout } = await engine.exec('client', ...requests(address, 80, tasks * requestsPerTask))
  return distinctLines(stdout)
}

/** The same for a published port of a machine, from the network outside of it. */
export async function answersAtPort(
  engine: Engine,
  port: number,
  tasks: number,
): Promise<readonly string[]> {
  const { stdout } = await engine.outside(
    'env',
    ...requests(hostAddress, port, tasks * requestsPerTask),
  )
  return distinctLines(stdout)
}

/** Requests an address continuously from before `work` until after it. Returns the number of failures. */
export async function failuresWhile(
  engine: Engine,
  address: string,
  work: () => Promise<void>,
): Promise<number> {
  let [failures, isDone] = [0, false]
  const ask = async () => {
    if ((await askWeb(engine, address)) === noAnswer) failures++
  }
  const asking = async () => {
    while (!isDone) await ask()
    await ask()
  }
  const working = () =>
    work().finally(() => {
      isDone = true
    })
  await Promise.all([asking(), working()])
  return failures
}

/** The number of tasks that take new connections, according to a machine's store. */
export async function activeMembers(engine: Engine): Promise<number> {
  const members = await engine.objects('poolMember')
  return members.filter(({ adminUp, status }) => adminUp && status === 'active').length
}
