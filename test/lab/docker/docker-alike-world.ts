/**
 * One host with a bridge network and an equivalent MidoNet network, and the shell helpers for running a
 * script on both.
 *
 *    theirs 10.82.0.0/24   ┐  web .10: port 80, published as 80N (TCP, UDP), on loopback as 81N
 *    ours   10.81.0.0/24   ┘  box .11: the client
 */
import { once } from 'node:events'
import { type Engine, EngineError, image } from '../engine.ts'

/** The Docker CLI sometimes logs this line when it exits before its wait request has ended. */
const cliNoise = /^time=.*error waiting for container: context canceled"\n/gm

/** `N` is 81 or 82. It is part of each side's subnets, and the suffix of its host ports. */
export const sides = [
  { name: 'theirs', driver: 'bridge', n: 82 },
  { name: 'ours', driver: 'midonet', n: 81 },
] as const
export type Side = (typeof sides)[number]

import { stationChild } from '../stage/station.ts'

/** Helper programs in the PATH. Each prints the reply or the error. */
const tools: Readonly<Record<string, string>> = {
  /** tcp ADDRESS PORT: prints the server's first line. */
  tcp: asks('exec 3<>"/dev/tcp/$0/$1" && read -r -u 3 line && echo "$line"'),
  /** Reads a whole line at once, because the unread rest of a datagram is lost. */
  udp: asks('exec 3<>"/dev/udp/$0/$1" && echo hello >&3 && head -n 1 <&3'),
  /** page ADDRESS PORT: prints the last line of the HTTP response. */
  page: asks(
    'exec 3<>"/dev/tcp/$0/$1" && printf "GET / HTTP/1.0\\r\\n\\r\\n" >&3 && tail -n 1 <&3',
  ),
  /** pings ADDRESS [SIZE]: one ping, so that a lost first packet shows. */
  pings: `said=$(busybox ping -c 1 -W $T -s \${2:-56} $1 2>&1) && echo answers && exit
[[ $said = *'1 packets transmitted'* ]] && echo silence || echo "\${said##*: }"`,
  /** large ADDRESS PORT sends 20 datagrams of 4,000 bytes. large serve COUNT echoes that many on port 53. */
  large: `exec python3 -u -c '
import os, socket, sys
host, number = sys.argv[1], int(sys.argv[2])
own = socket.socket(socket.AF_INET if "." in host else socket.AF_INET6, socket.SOCK_DGRAM)
own.settimeout(int(os.environ["T"]))
if host == "serve":
    own.bind(("::", 53))
    print("ready")
    for _ in range(number):
        own.sendto(*own.recvfrom(9000))
else:
    texts = [os.urandom(4000) for _ in range(20)]
    print(sum(own.sendto(text, (host, number)) and own.recv(9000) == text for text in texts), "answers")
' "$@"`,
  hops: `busybox traceroute -n -q 1 -w $T -m 4 $1 2>/dev/null | awk 'NR > 1 { print $2 }'`,
  /** talk tcp|udp ADDRESS PORT [SOURCE]: sends from a source port, also to a broadcast or multicast address. */
  talk: `exec ${process.execPath} ${stationChild} $1 $2 $3 5 $((T * 1000)) --from \${4:-0}`,
}

/** `T` is the timeout in seconds. It is generous, so a script that expects silence sets `T=1`. */
function asks(script: string): string {
  return `said=$(timeout $T bash -c '${script}' "$1" "$2" 2>&1)
[ $? = 124 ] && said=silence; echo "\${said##*: }"`
}

/** For every script: SIDE, DRIVER, N, and P, the first three numbers of its addresses. */
const prelude = ({ name, driver, n }: Side) => `
SIDE=${name} DRIVER=${driver} N=${n} P=10.${n}.0 PATH=/run/alike:$PATH
export T=15
FIRST=3\${N}0 LAST=3\${N}1
d() { /usr/bin/docker "$@"; }
pid() { cat /run/alike/$SIDE-$1.pid 2>/dev/null || d inspect -f '{{.State.Pid}}' $SIDE-$1; }
at() { nsenter -t "$(pid $1)" -n -- "\${@:2}"; } # at NAME COMMAND…: a command of the machine, in a container's network
inside() { nsenter -t "$(pid $1)" -n -m -u -- "\${@:2}"; } # the same with the container's files, as docker exec
listens() { # listens NAME [PORT]: waits for a container's TCP server
  timeout 30 nsenter -t "$(pid $1)" -n sh -c "until ss -Hltn sport \${2:-80} | grep -q .; do sleep 0.05; done" ||
    echo "$1 does not listen"
}
usable() { # usable ADDRESS: waits out duplicate address detection, during which a new bridge cannot use its address
  timeout 30 sh -c "while ip -6 address show tentative to $1 | grep -q .; do sleep 0.05; done"
}
outside() { ip netns exec outside "$@"; }
run() { # run NAME [OPTION…]: a container whose web server returns its name
  local name=$1
  shift
  d run -d --stop-timeout 0 --name $SIDE-$name --network \${NET:-$SIDE} --cap-add NET_ADMIN "$@" ${image} \\
    sh -c "echo $name >/www/index.html; exec httpd -f -p 80 -h /www" 2>&1 >/dev/null | said | grep . || listens $name
}
once() { d run --rm --network $SIDE "$@" 2>&1; } # once [OPTION…] IMAGE COMMAND…
said() { sed 's/.*Error response from daemon: //; s/remote: midonet: //; s/remote: //; /^See /d; /^Run .docker/d; /^$/d'; } # extracts Docker's error message
gone() { for name; do d rm -f $SIDE-$name >/dev/null 2>&1; done; }
rule() { iptables -w -I "$@" || exit; } # without the chain a case tests nothing
unrule() { iptables -w -D "$@"; }
image=${image}
`

export class AlikeWorld {
  readonly engine: Engine

  private constructor(engine: Engine) {
    this.engine = engine
  }

  static async open(engine: Engine): Promise<AlikeWorld> {
    const world = new AlikeWorld(engine)
    const write = Object.entries(tools).map(
      ([name, script]) => `cat >/run/alike/${name} <<'END'\n#!/bin/bash\n${script}\nEND`,
    )
    const made = ['mkdir -p /run/alike', ...write, 'chmod +x /run/alike/*']
    const addresses = [
      'ip address add 192.0.2.7/24 dev eth0',
      'ip address add 2001:db8::1/64 dev eth0 nodad',
      'ip -n outside address add 2001:db8::2/64 dev eth0 nodad',
    ]
    await engine.run('bash', '-c', [...made, ...addresses].join('\n'))
    await Promise.all([
      world.#serve(['ip', 'netns', 'exec', 'outside'], 'outside', 7000),
      world.#serve([], 'host', 5000),
      ...sides.map((side) => world.#furnish(side)),
    ])
    return world
  }

  /** Returns the output of a script on one side, with that side's names and numbers normalized. */
  async ask(side: Side, script: string): Promise<string> {
    const text = `${prelude(side)}${script}`
    const { stdout, stderr } = await this.engine.run('bash', '-c', text)
    const { name, n } = side
    return `${stdout}${stderr}`
      .replace(cliNoise, '')
      .replaceAll(name, 'side')
      .replace(new RegExp(`(10\\.|fd00:|:5)${n}\\b`, 'g'), '$1N')
      .replace(new RegExp(`\\b(\\d\\d)${n}\\b`, 'g'), '$1N')
      .replace(new RegExp(`\\b(\\d)${n}(\\d)\\b`, 'g'), '$1N$2')
      .replace(/\b[0-9a-f]{12,64}\b/g, 'ID')
      .replace(/\b(3[2-9]|[45]\d|60)\d{3}\b/g, 'RANDOM')
      .trim()
  }

  async #furnish(side: Side): Promise<void> {
    const failed = await this.ask(
      side,
      `d network create -d $DRIVER --subnet $P.0/24 --gateway $P.1 $SIDE >/dev/null
ports="-p 80$N:80 -p 80$N:80/udp -p 127.0.0.1:81$N:80 -p 99$N:99 -p 192.0.2.1:22$N:80 -p $FIRST-$LAST:79-80 -p 80"
for one in "web 10 $ports --hostname web --network-alias www" 'box 11'; do
  set -- $one
  d run -d --name $SIDE-$1 --network $SIDE --ip $P.$2 --cap-add NET_ADMIN \${@:3} $image sleep 100000 >/dev/null
  d inspect -f '{{.State.Pid}}' $SIDE-$1 >/run/alike/$SIDE-$1.pid
done`,
    )
    if (failed !== '') throw new EngineError(`${side.name}: ${failed}`)
    const { stdout } = await this.engine.run('cat', `/run/alike/${side.name}-web.pid`)
    await this.#serve(['nsenter', '-t', stdout.trim(), '-n'], 'web', 79, 80)
  }

  async #serve(place: readonly string[], name: string, ...ports: number[]): Promise<void> {
    // Only containers receive multicast. Other namespaces may have no multicast route.
    const group = name === 'web' ? ['--group', '239.1.2.3'] : []
    const options = ['--reply', 'client', '--name', name, '--address', '0.0.0.0', ...group]
    const program = [process.execPath, stationChild, 'serve', ...ports.map(String), ...options]
    const server = this.engine.spawn('env', ...place, ...program)
    const ended = once(server, 'exit').then(() => {
      throw new EngineError(`the server of ${name} has ended`)
    })
    if (server.stdout !== null) await Promise.race([once(server.stdout, 'data'), ended])
    ended.catch(() => undefined)
  }
}
