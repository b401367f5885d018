/** Tests of the conclusions from a kernel's version. */
import test from 'ava'
import { countsPeerRedirects } from '../../datapath/linux/kernel-version.ts'

test('only a kernel with the fix counts the packets that are redirected to a peer', (t) => {
  for (const [release, version, expected] of [
    ['5.10.0-36-amd64', '#1 SMP Debian 5.10.244-1 (2025-09-29)', false],
    ['6.1.0-18-amd64', '#1 SMP PREEMPT_DYNAMIC Debian 6.1.76-1 (2024-02-01)', false],
    ['6.1.0-37-amd64', '#1 SMP PREEMPT_DYNAMIC Debian 6.1.140-1 (2025-05-22)', true],
    ['6.1.21-v8+', '#1642 SMP PREEMPT', false],
    ['6.5.0-45-generic', '#45~22.04.1-Ubuntu SMP', false],
    ['6.6.3', '#1 SMP', false],
    ['6.6.51+rpt-rpi-v8', '#1 SMP PREEMPT Debian 1:6.6.51-1+rpt3 (2024-10-08)', true],
    ['6.12.0', '#1 SMP', true],
  ] as const)
    t.is(countsPeerRedirects(release, version), expected, release)
})
