/** The state of an interface, for comparing it before a binding and after. */
import { type Engine, EngineError } from '../engine.ts'

/** Everything that the kernel reports of an interface, except counters and times. @throws EngineError */
export async function portrait(engine: Engine, name: string): Promise<string> {
  const script = `ip -j addr show ${name}; tc qdisc show dev ${name}; tc filter show dev ${name} ingress
cat /proc/sys/net/ipv6/conf/${name}/disable_ipv6; ip -d link show ${name} | grep -o "promisc.*"`
  const { code, stdout, stderr } = await engine.run('sh', '-ec', script)
  if (code !== 0) throw new EngineError(`the state of ${name}: ${stderr}`)
  return stdout
}
