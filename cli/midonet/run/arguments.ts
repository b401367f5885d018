/**
 * The parsing of the arguments of `docker run`, as Docker's client does it. An unknown option is refused, because its
 * effect is unknown, and so is whether the next word is its value or the image.
 */
import { closest } from '../../../text/typing.ts'
import { CommandError } from '../error.ts'

/** An option by its long name. A switch without a value has `true`. */
export interface DockerOption {
  readonly name: string
  readonly value: string
}

const wordsOf = (text: string): ReadonlySet<string> => new Set(text.trim().split(/\s+/))

/** The options of Docker 20.10 to 29 that take no separate value. */
const switches = wordsOf(`
  detach disable-content-trust help init interactive no-healthcheck oom-kill-disable privileged publish-all quiet
  read-only rm sig-proxy tty use-api-socket`)

const valued = wordsOf(`
  add-host annotation attach blkio-weight blkio-weight-device cap-add cap-drop cgroup-parent cgroupns cidfile
  cpu-count cpu-percent cpu-period cpu-quota cpu-rt-period cpu-rt-runtime cpu-shares cpus cpuset-cpus cpuset-mems
  detach-keys device device-cgroup-rule device-read-bps device-read-iops device-write-bps device-write-iops dns dns-opt
  dns-option dns-search domainname entrypoint env env-file expose gpus group-add health-cmd health-interval
  health-retries health-start-interval health-start-period health-timeout hostname io-maxbandwidth io-maxiops ip ip6
  ipc isolation kernel-memory label label-file link link-local-ip log-driver log-opt mac-address memory
  memory-reservation memory-swap memory-swappiness mount name net net-alias network network-alias oom-score-adj pid
  pids-limit platform publish pull restart runtime security-opt shm-size stop-signal stop-timeout storage-opt sysctl
  tmpfs ulimit umask user userns uts volume volume-driver volumes-from workdir`)

const shortNames: Readonly<Record<string, string>> = {
  a: 'attach',
  c: 'cpu-shares',
  d: 'detach',
  e: 'env',
  h: 'hostname',
  i: 'interactive',
  l: 'label',
  m: 'memory',
  p: 'publish',
  P: 'publish-all',
  q: 'quiet',
  t: 'tty',
  u: 'user',
  v: 'volume',
  w: 'workdir',
}

/** The options that users may put on the wrong side of `--`. */
const ownOptions = wordsOf('allow allow-file service observe report save-list fail-on-denied')

/** The arguments of `docker run`. */
export interface DockerArguments {
  readonly words: readonly string[]
  /** The options before the image. The words after it belong to the container. */
  readonly options: readonly DockerOption[]
  readonly image: string
}

/** Returns the values of an option in their order. */
export function valuesOf({ options }: DockerArguments, name: string): readonly string[] {
  return options.flatMap((option) => (option.name === name ? option.value : []))
}

/** Parses the arguments. `usage` is their form. @throws CommandError */
export function parseDockerArguments(
  words: readonly string[],
  usage = 'midonet run [OPTIONS] -- [DOCKER_OPTIONS] IMAGE [COMMAND]',
): DockerArguments {
  if (words[0] === 'docker' && words[1] === 'run')
    throw new CommandError('give only the arguments of docker run; remove "docker run"')
  const rest = [...words]
  const next = (name: string) => {
    const value = rest.shift()
    if (value === undefined) throw new CommandError(`--${name} needs a value`)
    return value
  }
  const options: DockerOption[] = []
  while (/^-./s.test(rest[0] ?? '')) {
    const word = rest.shift() ?? ''
    if (word === '--') break
    options.push(...(word.startsWith('--') ? [readLong(word, next)] : readShort(word, next)))
  }
  const [image] = rest
  if (image !== undefined) return { words, options, image }
  throw new CommandError(`the image is missing; write: ${usage}`)
}

function readLong(word: string, next: (name: string) => string): DockerOption {
  const [, name = '', value] = /^--([^=]*)(?:=(.*))?$/s.exec(word) ?? []
  if (switches.has(name)) return { name, value: value ?? 'true' }
  if (valued.has(name)) return { name, value: value ?? next(name) }
  if (ownOptions.has(name))
    throw new CommandError(`--${name} is an option of midonet run; put it before -- and the image`)
  const similar = closest(name, [...switches, ...valued])
  throw unknown(`--${name}`, similar && `did you mean --${similar}?`)
}

/** Reads a cluster such as `-it`, `-itv DIR:DIR`, `-p80` or `-d=false`. */
function readShort(word: string, next: (name: string) => string): readonly DockerOption[] {
  const options: DockerOption[] = []
  for (let at = 1; at < word.length; at++) {
    const name = shortNames[word.charAt(at)]
    if (name === undefined) throw unknown(`-${word.charAt(at)}`)
    const tail = word.slice(at + 1)
    if (/^=./s.test(tail)) return [...options, { name, value: tail.slice(1) }]
    if (valued.has(name)) return [...options, { name, value: tail || next(name) }]
    options.push({ name, value: 'true' })
  }
  return options
}

function unknown(option: string, remedy = 'remove it'): CommandError {
  return new CommandError(
    `${option} is not a known option of docker run, so its effect on the sandbox is unknown; ${remedy}`,
  )
}
