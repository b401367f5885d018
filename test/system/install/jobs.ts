/** The jobs that test the quick start, the packages and the release. */
import type { Job } from '../../runner/job.ts'

const needs = ['container-packages', 'bare-bookworm', 'systemd-trixie'] as const

export const jobs: readonly Job[] = [
  { files: ['system/install/quickstart'], shards: ['install'] },
  { files: ['system/install/manual'], match: ['*README', '*tutorial'], shards: ['default'] },
  { files: ['system/install/manual'], shards: ['install'] },
  { files: ['system/install/small-host'], shards: ['install'], needs: ['conda-compose'] },
  { files: ['system/install/plugin-build'], shards: ['features'], needs: ['plugin'] },
  { files: ['system/install/deb-build'], shards: ['install'], isOnline: true },
  {
    files: ['system/install/build-host'],
    shards: ['install'],
    needs: ['plugin', 'signing-packages'],
  },
  { files: ['system/install/ubuntu'], shards: ['install'] },
  { files: ['system/install/package'], shards: ['install'], isOnline: true },
  { files: ['system/install/bare'], match: ['Debian bookworm*'], shards: ['install'], needs },
  { files: ['system/install/bare'], shards: ['optional'], needs },
  // In the gate, `bare` runs this quick start, and `policy-suggest` follows this tutorial.
  { files: ['system/install/first-hour'], shards: ['optional'], needs },
  {
    files: ['system/install/quickstart-packages'],
    shards: ['install'],
    needs: ['container-packages', 'bare-bookworm'],
  },
  {
    files: ['system/install/bare-packages'],
    shards: ['install'],
    needs: ['container-packages', 'systemd-trixie', 'plugin'],
  },
  {
    files: ['system/install/deb'],
    shards: ['install'],
    needs: ['container-packages', 'systemd-bookworm'],
  },
  {
    files: ['system/install/network-managers'],
    shards: ['install'],
    needs: ['container-packages', 'systemd-bookworm'],
  },
  { files: ['system/install/lintian'], shards: ['optional'], needs: ['lintian', 'wheel-packages'] },
  {
    files: ['system/install/release'],
    shards: ['install'],
    needs: ['wheel-packages', 'arm64-emulator'],
  },
]
