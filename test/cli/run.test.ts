/** The checks of `midonet run` on the arguments of `docker run`, and its output files. */
import { linkSync, mkdirSync, readFileSync, renameSync, symlinkSync, writeFileSync } from 'node:fs'
import { join, relative } from 'node:path'
import test from 'ava'
import type { ReportLine } from '../../api/report.ts'
import { parseDockerArguments } from '../../cli/midonet/run/arguments.ts'
import { checkExpected, formatDenial, isExpected } from '../../cli/midonet/run/denials.ts'
import { selectedSocket } from '../../cli/midonet/run/engine.ts'
import { parseServices } from '../../cli/midonet/run/invocation.ts'
import { checkMounts, usualControlPaths } from '../../cli/midonet/run/mounts.ts'
import { OutputFile } from '../../cli/midonet/run/output-file.ts'
import { proxiesIn } from '../../cli/midonet/run/proxy.ts'
import { checkOptions } from '../../cli/midonet/run/refusals.ts'
import { directoryOf } from '../runtime/scope.ts'

const parseDockerOptions = (words: string[]) => parseDockerArguments(words).options
const check = (line: string) => checkOptions(parseDockerOptions(line.split(' ')))

test('midonet run refuses each spelling of the options that defeat the sandbox', (t) => {
  const refused = `--net host, --net=host, --network bridge, --network=name=x, --link db, --ip 10.0.0.1, --dns 10.0.0.2,
    --privileged, --privileged=1, --cap-add ALL, --cap-add=net_raw, --cap-add CAP_NET_ADMIN, --cap-add SYS_ADMIN,
    --pid host, --pid=container:db, --ipc=host, --userns host, --cgroupns=host, --device /dev/sda,
    --device-cgroup-rule=a, --security-opt seccomp=unconfined, --security-opt=apparmor:unconfined,
    --security-opt label=disable, --security-opt systempaths=unconfined, --volumes-from db, --use-api-socket,
    -l org.midonet.security-groups=open, -lmidonet.job=1, -itl=midonet.job, -d, -itd, -dit, -d=true, --detach,
    --restart always, --rm=false, -p 80, -itp80:80, -P, -e A -P, -e -- --privileged, --name x --net host,
    -p 0.0.0.0:80:80, -p [::]:80:80, -p :80:80, -p 127.0.0.1:80, -p 127.0.0.10:80:80, -p published=80,target=80,
    -l midonet.job.service=db, --security-opt label=type:container_runtime_t`
  for (const options of refused.split(/,\s+/))
    t.throws(() => check(`${options} busybox`), { message: /^--\S+ is refused: .+; .+/ }, options)
})

test('midonet run passes harmless options, their values and the words of the job', (t) => {
  const passed = `-it --rm -e A=1 -w /src -u1000 node, --privileged=false -d=false --restart=no node,
    -e --privileged node, --entrypoint --net=host node, -ie -P node, node --privileged -v /:/host, -- node -d,
    --cap-drop ALL --cap-add chown --security-opt no-new-privileges --runtime runsc --gpus all node,
    --ipc private --dns-search corp.test -l team=midonet.job -h box node, --umask 027 node,
    -p 127.0.0.1:80:80 -p [::1]::53/udp -p127.0.0.1:80-82:90-92/tcp node`
  for (const line of passed.split(/,\s+/)) t.notThrows(() => check(line), line)
})

test('midonet run explains mistakes in the arguments', (t) => {
  for (const [line, message] of [
    ['--privilged node', /not a known option .* did you mean --privileged/],
    ['--later=1 node', /--later is not a known option/],
    ['-ix node', /-x is not a known option/],
    ['--allow a.example.com node', /put it before --/],
    ['docker run node', /remove "docker run"/],
    ['-e', /--env needs a value/],
    ['-it', /the image is missing/],
    ['--label-file /dev/null node', /not a regular file/],
  ] as const)
    t.throws(() => check(line), { message }, line)
})

test('a service has a name and the words of a shell', async (t) => {
  t.like(await parseServices(['db=-e "A=b c" \\\n postgres:17 -c x=1']), [
    { name: 'db', image: 'postgres:17', words: ['-e', 'A=b c', 'postgres:17', '-c', 'x=1'] },
  ])
  for (const [values, message] of [
    [['postgres:17'], /starts with a name/],
    [['-e A=secret postgres'], /^(?!.*secret).*starts with a name/],
    [['db='], /--service db: the image is missing/],
    [['db="x'], /unterminated quote/],
    [['db=a', 'db=b'], /already in use/],
    [['job=a'], /already in use/],
    [['db=--name x a'], /remove --name/],
    [['a=i', 'b=i', 'c=i', 'd=i', 'e=i'], /at most 4/],
  ] as const)
    await t.throwsAsync(parseServices(values), { message })
})

const denial = (destination: string) =>
  ({
    verdict: 'denied',
    unit: destination.includes(':') ? 'connections' : 'lookups',
    destination,
    count: 1,
    entries: [],
  }) as const

test('an expected denial excuses only what it names', (t) => {
  const expected = ['*.a.example', 'b.example:443/tls', '10.0.0.0/8:80', 'wpad']
  for (const name of [
    'x.a.example',
    'x.a.example:53/udp',
    'b.example',
    'b.example:443',
    '10.1.0.1:80',
    'wpad',
  ])
    t.true(isExpected(denial(name), expected), name)
  for (const name of ['', 'a.example', 'x.b.example', 'b.example:80', '10.1.0.1:81', '11.0.0.1:80'])
    t.false(isExpected(denial(name), expected), name)
  t.notThrows(() => checkExpected(expected, ['www.a.example:443', 'b.example:80', '10.1.0.1']))
  for (const entry of ['any', 'internet:443', '*.example:443/tls', 'b.example'])
    t.throws(() => checkExpected(expected, [entry]), { message: /the mark denies nothing/ })
})

test('the notice of a denial has the command for the entry that the agent offers', (t) => {
  const notice = (name: string, offer: ReportLine['offer']) =>
    formatDenial('job', { ...denial(name), offer })
  t.is(notice('*.example.com', undefined), 'denied the lookup of *.example.com')
  t.regex(
    notice('a.example', { entry: 'a.example', lacksPort: true }),
    /; to allow HTTPS, run: midonet policy add --job job a.example:443$/,
  )
  t.regex(notice('[2001:db8::1]:80', { entry: '[2001:db8::1]:80' }), /job '\[2001:db8::1]:80'$/)
  t.regex(
    notice('a.example:443', { entry: 'a.example:443/tcp', warning: 'ends' }),
    /without a check/,
  )
})

test('the last value of each variable names a proxy', (t) => {
  const lines = [
    'http_proxy=a.example',
    'http_proxy=',
    'NO_PROXY=b.example',
    'HTTPS_PROXY=http://u:p@C.example:3128/',
  ]
  t.deepEqual(proxiesIn(lines), [['c.example:3128', 'HTTPS_PROXY']])
  t.deepEqual(proxiesIn(['all_proxy=socks5://host.docker.internal']), [['host:1080', 'all_proxy']])
})

test('midonet run reads a file of labels', (t) => {
  const file = join(directoryOf(t), 'labels')
  writeFileSync(file, '# org.midonet.egress\nteam=a\n')
  t.notThrows(() => check(`--label-file ${file} node`))
  writeFileSync(file, 'team=a\n  org.midonet.security-groups=open\n')
  t.throws(() => check(`--label-file ${file} node`), { message: /is refused/ })
})

test('midonet run refuses each mount that exposes a control path', async (t) => {
  const dir = directoryOf(t)
  for (const folder of ['run/agent', 'run/other', 'src'])
    mkdirSync(join(dir, folder), { recursive: true })
  writeFileSync(`${dir}/run/docker.sock`, '')
  symlinkSync(`${dir}/run`, `${dir}/src/link`)
  symlinkSync(`${dir}/run/other`, `${dir}/src/deep`)
  linkSync(`${dir}/run/docker.sock`, `${dir}/hard`)
  const dependencies = {
    controlPaths: [
      `${dir}/run/docker.sock`,
      `${dir}/run/agent`,
      `${dir}/later/engine.sock`,
      '/proc',
    ],
    volumeOptions: async (name: string) =>
      name === 'bound' ? { o: 'ro,bind', device: `${dir}/run` } : undefined,
  }
  const mounts = (line: string) =>
    checkMounts(parseDockerOptions(`${line.replaceAll('@', dir)} node`.split(' ')), dependencies)
  const refused = `-v @/run/docker.sock:/s:ro | -v/:/host | -itv=@/run/:/r | --volume=@/src/link:/r | -v @/hard:/s |
    -v @/src/../run:/r | -v @/src/deep/..:/r | -v @/run/agent/new:/r | -v @/later:/r | -v bound:/r |
    -v ./${relative('.', dir)}:/r | --mount type=bind,src=@/run,dst=/r | --mount "Source=@/run",TYPE=bind,dst=/r |
    --mount type=bind,src=@/src,source=@/run,dst=/r | --mount src=bound,dst=/r |
    --mount dst=/r,volume-opt=device=@/run,"volume-opt=o=ro,bind" | --mount dst=/r,volume-opt=type=proc`
  for (const line of refused.split(/ \|\s+/))
    await t.throwsAsync(mounts(line), { message: /it exposes \// }, line)
  await t.throwsAsync(mounts('--mount type=bind,"src=@/run'), { message: /check its quotes/ })
  const passed = `-v @/src:/src | -v @/run/other:/o | -v @/src/new/dir:/n | -v cache:/run | -v /run |
    --mount type=tmpfs,dst=/run | --mount dst=/n,volume-opt=type=nfs,volume-opt=device=:/`
  for (const line of passed.split(/ \|\s+/)) await t.notThrowsAsync(mounts(line), line)
})

test('midonet run accepts only a local engine', (t) => {
  t.is(selectedSocket({ DOCKER_CONFIG: directoryOf(t) }), '/var/run/docker.sock')
  t.is(selectedSocket({ DOCKER_HOST: 'unix:///run/other.sock' }), '/run/other.sock')
  t.throws(() => selectedSocket({ DOCKER_HOST: 'ssh://builder' }), { message: /unset DOCKER_HOST/ })
})

test('a job cannot redirect or forge its report', (t) => {
  const path = join(directoryOf(t), 'report')
  const file = new OutputFile('--report', path)
  writeFileSync(path, 'a longer text from the job')
  file.write('true')
  t.is(readFileSync(path, 'utf8'), 'true')
  const replaced = new OutputFile('--report', path)
  renameSync(path, `${path}.moved`)
  symlinkSync(`${path}.moved`, path)
  t.throws(() => replaced.write('true'), { message: /removed or replaced/ })
  t.throws(() => new OutputFile('--report', path), { message: /symbolic link/ })
})

test("midonet run refuses the control files of Docker's snap", async (t) => {
  const dependencies = { controlPaths: usualControlPaths, volumeOptions: async () => undefined }
  for (const path of ['/run/snap.docker/containerd', '/run/snapd.socket', '/var/snap/docker'])
    await t.throwsAsync(
      checkMounts(parseDockerOptions(['-v', `${path}:/x`, 'node']), dependencies),
      {
        message: /it exposes \/\S*snap/,
      },
    )
})
