/** The options of `docker run` that would defeat the sandbox, or that cannot work in it. See also mounts.ts. */
import { readFileSync, statSync } from 'node:fs'
import { jobLabel } from '../../../names/job.ts'
import { errorMessage } from '../../../values/error.ts'
import { CommandError } from '../error.ts'
import type { DockerOption } from './arguments.ts'

/** Returns the reason and the remedy if a value is refused. */
type Rule = (value: string) => string | undefined

const always =
  (reason: string): Rule =>
  () =>
    reason
const matching =
  (pattern: RegExp, reason: string): Rule =>
  (value) =>
    pattern.test(value) ? reason : undefined
const unless =
  (pattern: RegExp, reason: string): Rule =>
  (value) =>
    pattern.test(value) ? undefined : reason

/** The spellings of false that Docker's client accepts. */
export const off = /^(0|f|F|false|FALSE|False)$/

/** Docker's default capabilities without NET_RAW, and those that act only inside the container. */
const harmlessCapability = new RegExp(
  '^(CAP_)?(AUDIT_WRITE|CHOWN|DAC_OVERRIDE|FOWNER|FSETID|KILL|MKNOD|NET_BIND_SERVICE|SETFCAP|SETGID|SETPCAP|SETUID|' +
    'SYS_CHROOT|IPC_LOCK|SYS_NICE|SYS_PTRACE)$',
  'i',
)

const ownNetwork = always(
  'the job has its own network, and another one would bypass its list; use --allow',
)
const ownAddress = always('the agent chooses the addresses of the job; remove the option')
const onlyLoopback =
  "a job accepts connections only on the host's loopback address; write -p 127.0.0.1:HOST_PORT:PORT"
const portRange = String.raw`\d{1,5}(?:-\d{1,5})?`
/** A value of `--publish` for a loopback address. Its group has the container's ports and the protocol. */
export const loopbackPort = new RegExp(
  String.raw`^(?:127\.0\.0\.1|\[::1\]):(?:${portRange})?:(${portRange}(?:/(?:tcp|udp))?)$`,
)
const sharedNamespace = matching(
  /^(host$|container:)/i,
  'the job could act through processes outside of the sandbox; remove the option',
)
const device = always(
  'a device can give access to the host; remove the option, or use --gpus for a GPU',
)
const ownLabel = matching(
  new RegExp(`^\\s*(org\\.midonet\\.|${jobLabel.replace('.', '\\.')}(\\.service)?(=|\\s*$))`, 'm'),
  'MidoNet reads these labels, and they could change the policy or the removal of the job; use --allow',
)

const rules: Readonly<Record<string, Rule>> = {
  network: ownNetwork,
  net: ownNetwork,
  link: ownNetwork,
  ip: ownAddress,
  ip6: ownAddress,
  'link-local-ip': ownAddress,
  dns: always(
    "the job must use MidoNet's DNS proxy; set MIDONET_DNS_SERVERS to choose the proxy's servers",
  ),
  privileged: unless(off, "a privileged job can enter the host's network; remove the option"),
  'cap-add': unless(
    harmlessCapability,
    'the capability lets the job forge packets or act on the host; remove the option',
  ),
  pid: sharedNamespace,
  ipc: sharedNamespace,
  uts: sharedNamespace,
  userns: sharedNamespace,
  cgroupns: sharedNamespace,
  device,
  'device-cgroup-rule': device,
  'security-opt': matching(
    new RegExp(
      '^(\\w+[=:]unconfined$|(label[=:])?disable$|writable-cgroups($|[=:](?!false$))|' +
        'label[=:]type:(spc|unconfined\\w*|container_runtime|docker|init|kernel)_t$)',
      'i',
    ),
    'it turns off a barrier between the job and the host; use a profile that allows what the job needs',
  ),
  'volumes-from': always(
    "the other container's mounts may include Docker's socket; name each mount with -v",
  ),
  'use-api-socket': unless(
    off,
    "Docker's socket lets the job start a container without a policy; remove the option",
  ),
  label: ownLabel,
  'label-file': (path) => ownLabel(readLabelFile(path)),
  detach: unless(
    off,
    'the job ends with this command; put the whole command into the background instead',
  ),
  restart: unless(/^(no)?$/, 'a job runs once; repeat the whole command instead'),
  rm: matching(off, "a job's container is always removed; keep its results in a mount"),
  publish: unless(loopbackPort, onlyLoopback),
  'publish-all': unless(off, onlyLoopback),
  help: always('it starts no job; run docker run --help'),
}

/** Checks the options that need no knowledge of the host. @throws CommandError */
export function checkOptions(options: readonly DockerOption[]): void {
  for (const option of options) {
    const reason = rules[option.name]?.(option.value)
    if (reason !== undefined) throw refusal(option, reason)
  }
}

/** Returns the error for a refused option. */
export function refusal({ name, value }: DockerOption, reason: string): CommandError {
  return new CommandError(`--${name}${value === 'true' ? '' : `=${value}`} is refused: ${reason}`)
}

function readLabelFile(path: string): string {
  try {
    // Docker could not read a pipe a second time.
    if (statSync(path).isFile()) return readFileSync(path, 'utf8')
  } catch (error) {
    throw new CommandError(`--label-file: ${errorMessage(error)}`)
  }
  throw new CommandError(
    `--label-file: ${path} cannot be checked, because it is not a regular file; use --label`,
  )
}
