/** Debian packages that tests and benchmarks install on this machine. */
import { spawnSync } from 'node:child_process'
import { run } from '../../packaging/command.ts'
import { wheelPackages } from '../../packaging/openstack.ts'

export const packageSets = {
  linters: ['flake8', 'mypy', 'shellcheck'],
  /** For every system test. */
  packages: [
    'binutils-multiarch',
    'busybox-static',
    'containernetworking-plugins',
    'docker-compose',
    'docker-registry',
    'docker.io',
    'etcd-client',
    'etcd-server',
    'ethtool',
    'frr',
    'iperf3',
    'iproute2',
    'iptables',
    'libfaketime',
    'nftables',
    'openvswitch-switch',
    'openvswitch-vtep',
    'podman',
    'procps',
    'python3-openvswitch',
    'qemu-system-x86',
    'sockperf',
    'strace',
    'tcpdump',
    'util-linux',
    'xz-utils',
  ],
  'console-packages': ['chromium', 'fonts-dejavu-core', 'prometheus'],
  'client-packages': ['chromium', 'curl', 'git', 'openssl', 'python3-pip'],
  'resolver-packages': ['gcc', 'libc6-dev', 'musl-tools', 'nginx-light'],
  'wheel-packages': wheelPackages,
  lintian: ['lintian'],
  'signing-packages': ['gpg', 'gpg-agent'],
  'ipv6-clients': ['isc-dhcp-client', 'ndisc6'],
  'container-packages': ['slirp4netns', 'systemd-container'],
  'arm64-emulator': ['qemu-user-static'],
  'arm64-machine': ['qemu-system-arm'],
  gvisor: ['runsc'],
  'proxy-packages': ['curl', 'libnginx-mod-stream', 'nginx-light', 'openssl'],
  ipvs: ['ipvsadm'],
  // Unlike redis-server, this package starts no service.
  redis: ['redis-tools'],
  ovn: ['ovn-central', 'ovn-host'],
} as const

/** The packages of a list that are not installed. */
export function missingPackages(names: readonly string[]): readonly string[] {
  const format = ['--show', '--showformat', `\${Package} \${db:Status-Status}\n`]
  const { stdout } = spawnSync('dpkg-query', [...format, ...names], { encoding: 'utf8' })
  const lines = (stdout ?? '').split('\n')
  return names.filter((name) => !lines.includes(`${name} installed`))
}

/** Installs the missing packages. It needs no network when none is missing. @throws PackagingError */
export function installPackages(names: readonly string[]): void {
  const missing = missingPackages(names)
  if (missing.length === 0) return
  const options = {
    env: { DEBIAN_FRONTEND: 'noninteractive' },
    remedy: `the tests need Debian 12; as root, run: apt-get install ${missing.join(' ')}`,
  }
  run('apt-get', ['update'], options)
  run('apt-get', ['install', '-y', '--no-install-recommends', ...missing], options)
}
