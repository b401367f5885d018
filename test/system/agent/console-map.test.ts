/** The map and the policy page of 1, 2 and 10 applications. `PICTURES` names a directory for their screenshots. */
import test, { type ExecutionContext } from 'ava'
import axe from 'axe-core'
import type { Browser, Page } from 'playwright-core'
import { openApplications } from '../../lab/console/applications.ts'
import { openBrowser } from '../../lab/console/browser.ts'
import { eventually } from '../../wait.ts'

let browser: Browser

test.before(async () => {
  browser = await openBrowser()
})

test.after.always(() => browser?.close())

async function open(t: ExecutionContext, count: number, width = 1440) {
  const applications = await openApplications(count)
  const viewport = { width, height: width > 400 ? 900 : 844 }
  const page = await browser.newPage({
    viewport,
    permissions: ['clipboard-read', 'clipboard-write'],
  })
  page.on('pageerror', ({ message }) => t.fail(message))
  t.teardown(() => Promise.all([page.close(), applications.close()]))
  await page.goto(applications.url)
  const go = (address: string) => page.goto(new URL(`#/${address}`, applications.url).href)
  await go('map')
  await page.locator('.map > :first-child').waitFor()
  return { ...applications, page, go }
}

async function picture(page: Page, name: string): Promise<void> {
  if (process.env.PICTURES) await page.screenshot({ path: `${process.env.PICTURES}/${name}.png` })
}

/** Measures what is on the screen. Each list has the text of the boxes that break a rule. */
const measure = `(() => {
  const all = (selector) => [...document.querySelectorAll(selector)]
  const sizes = all('main *')
    .filter((element) => element.checkVisibility() && [...element.childNodes].some((child) => child.nodeType === 3))
    .filter((element) => element.tagName !== 'title')
    .map((element) => parseFloat(getComputedStyle(element).fontSize) * (element.getScreenCTM?.().a ?? 1))
  const boxes = all('.node rect, .tiles a').map((shape) => ({ node: shape.parentNode, at: shape.getBoundingClientRect() }))
  const named = (test) => boxes.filter(test).map(({ node }) => node.textContent)
  const overlaps = (a, b) => a.left < b.right && b.left < a.right && a.top < b.bottom && b.top < a.bottom
  const view = document.querySelector('.map').firstChild.getBoundingClientRect()
  return {
    smallest: Math.min(...sizes),
    top: view.top,
    width: document.documentElement.scrollWidth,
    overlapping: named((box) => boxes.some((other) => other !== box && overlaps(box.at, other.at))),
    overflowing: named(({ node, at }) => [...node.querySelectorAll('text')].some((text) => text.getBoundingClientRect().right > at.right)),
    hidden: named(({ at }) => at.left < view.left || at.right > view.right || at.top < view.top || at.bottom > view.bottom),
  }
})()`

async function assertReadable(t: ExecutionContext, page: Page, isWhole = true): Promise<void> {
  const { smallest, top, ...found } =
    await page.evaluate<Record<'smallest' | 'top', number>>(measure)
  t.log(`the smallest text has ${smallest.toFixed(1)} pixels`)
  t.true(smallest >= 11)
  t.true(top < 180, 'the content comes before the menus and filters')
  t.like(found, {
    width: page.viewportSize()?.width,
    overlapping: [],
    overflowing: [],
    ...(isWhole && { hidden: [] }),
  })
}

async function assertAccessible(t: ExecutionContext, page: Page): Promise<void> {
  await page.evaluate(axe.source)
  for (const colorScheme of ['light', 'dark'] as const) {
    await page.emulateMedia({ colorScheme })
    t.deepEqual(
      await page.evaluate('axe.run().then(({ violations }) => violations.map(({ id }) => id))'),
      [],
    )
  }
}

const linkTo = (page: Page, name: string) =>
  page.getByRole('link', { name: new RegExp(`^\\W*${name}(?![-\\w])`) })
const placesOf = (page: Page) =>
  page.evaluate<string[]>(
    `[...document.querySelectorAll('.node rect')].map((shape) => JSON.stringify(shape.getBoundingClientRect()))`,
  )

for (const count of [1, 2, 10])
  for (const width of [1440, 390])
    test.serial(
      `the first view of ${count} applications is readable at ${width} pixels`,
      async (t) => {
        const { page } = await open(t, count, width)
        await picture(page, `map-${count}-${width}`)
        await assertReadable(t, page)
        t.is(await page.locator('.map .application').count(), count === 1 ? 0 : count)
        t.regex(
          String(await linkTo(page, 'store').textContent()),
          count === 10 ? /✕ 6 denied/ : /✕ 3 denied/,
        )
        if (count > 1) await linkTo(page, 'store').click()
        await linkTo(page, 'frontend').waitFor()
        await picture(page, `open-${count}-${width}`)
        await page.evaluate('scrollTo(0, 0)')
        await assertReadable(t, page, false)
      },
    )

test.serial('domains use the free space, and a denied one always has its own box', async (t) => {
  const { page, connect } = await open(t, 10)
  await page.setViewportSize({ width: 1280, height: 800 })
  const denied = Array.from({ length: 6 }, (_, at) => `zone${at}.net`)
  for (const domain of denied) connect('wiki/worker', `!www.${domain}`)
  await linkTo(page, 'zone5.net').waitFor()
  await page.reload()
  await linkTo(page, 'zone5.net').waitFor()
  await picture(page, 'domains')
  await assertReadable(t, page)
  const names = () => page.locator('.node.outside .name').allTextContents()
  const drawn = await names()
  t.log(drawn.join(' '))
  t.true([...denied, 'vendor.io', 'example.net'].every((name) => drawn.includes(name)))
  t.true(drawn.length >= 16)
  // The last domain in order is in the shared box until it is denied.
  t.false(drawn.includes('wikipedia.org'))
  connect('wiki/worker', '!fr.wikipedia.org')
  await linkTo(page, 'wikipedia.org').waitFor()
  t.notRegex(String(await linkTo(page, 'Other domains').textContent()), /✕/)
})

test.serial('names share the box of their domain, and its details list them', async (t) => {
  const { page } = await open(t, 2)
  await linkTo(page, 'bbc.co.uk').click()
  t.regex(
    await page.locator('.details').innerText(),
    /news-fetcher → feeds.bbc.co.uk.*www.bbc.co.uk/s,
  )
})

for (const width of [1440, 390])
  test.serial(
    `the keyboard selects a service and closes its details at ${width} pixels`,
    async (t) => {
      const { page } = await open(t, 1, width)
      const boxes = () => page.locator('.node, .tiles li').count()
      const before = await boxes()
      const isFocused = async () =>
        (await linkTo(page, 'frontend').and(page.locator(':focus')).count()) > 0
      for (let presses = 0; presses < 60 && !(await isFocused()); presses++)
        await page.keyboard.press('Tab')
      await page.keyboard.press('Enter')
      const details = await page.locator('.details:focus').innerText()
      t.regex(
        details,
        /store-frontend-3.*Incoming\s+edge.*Outgoing\s+postgres\s+denied.*egress: cart:7070/s,
      )
      t.is(await boxes(), before)
      if (width > 400) t.is(await page.locator('g.faded').count(), before - 12)
      await assertAccessible(t, page)
      await picture(page, `selected-${width}`)
      await page.keyboard.press('Escape')
      await page.locator('.details').waitFor({ state: 'detached' })
      t.true(await isFocused())
    },
  )

test.serial('the names that were sent to one address have their own boxes and rows', async (t) => {
  const { page, flows, go } = await open(t, 1)
  const { dnsNames, ...unchecked } =
    flows.find(({ to, dst, cause }) => to === dst && !cause) ?? t.fail()
  const shared = { ...unchecked, to: '44.9.0.1', dst: '44.9.0.1' }
  const resolved = ['a.first.com']
  flows.push(
    { ...shared, dnsNames: resolved, serverName: 'a.first.com', connections: 1 },
    { ...shared, dnsNames: resolved, serverName: 'b.second.com', connections: 1 },
    { ...shared, isUnattributed: true },
    { ...shared, port: 80, dnsNames: ['a.first.com', 'c.first.com'] },
  )
  await linkTo(page, 'second.com').waitFor()
  t.is(await linkTo(page, 'Outside servers').count(), 0)
  await go('map?selected=domain:first.com')
  const textOf = (selector: string) => () => page.locator(selector).innerText()
  await eventually(t, textOf('.details'), /→ a.first.com or c.first.com\s+by lookup\s+tcp 80/)
  t.regex(await textOf('.details')(), /→ a.first.com\s+tcp 443/)
  await go('flows?filter=44.9.0.1')
  await eventually(t, textOf('main'), /44.9.0.1, by lookup\s+tcp 80/)
  t.regex(await textOf('tbody')(), /b.second.com\s+44.9.0.1\s+tcp 443/)
  t.regex(await textOf('tbody')(), /44.9.0.1\s+not attributed to a name\s+tcp 443/)
})

test.serial('new connections and peers move no box', async (t) => {
  const { page, connect } = await open(t, 1)
  const before = await placesOf(page)
  for (const server of ['!redis', 'queue', '!paste.example.com']) connect('store/grafana', server)
  await linkTo(page, 'example.com').waitFor()
  const after = await placesOf(page)
  t.deepEqual(
    before.filter((place) => !after.includes(place)),
    [],
  )
  await picture(page, 'additions')
  await assertReadable(t, page)
  await page.getByRole('button', { name: 'Arrange' }).click()
  await page.getByRole('button', { name: 'Arrange' }).waitFor({ state: 'detached' })
})

for (const width of [1440, 390])
  test.serial(`the policy page starts with the denials at ${width} pixels`, async (t) => {
    const { page } = await open(t, 1, width)
    if (width < 400) await page.getByRole('button', { name: 'Menu' }).click()
    await linkTo(page, 'Policies').click()
    await eventually(t, () => page.locator('h2').allInnerTexts(), [
      '3 denials',
      'Unused entries',
      'All lists',
    ])
    t.regex(
      await page.getByRole('table', { name: 'Unused entries' }).innerText(),
      /store-currency\s+egress\s+rates.example.org:443\s*$/,
    )
    await picture(page, `policies-${width}`)
    const copied = () => page.evaluate<string>('navigator.clipboard.readText()')
    await page.getByRole('button', { name: 'ads → postgres' }).click()
    await eventually(t, copied, 'midonet allow -p store ads store/postgres:5432')
    await page.getByRole('button', { name: 'the labels of store' }).click()
    await eventually(
      t,
      copied,
      /^ {2}ads:\n {4}labels:\n.*egress: "store\/postgres:5432 telemetry.vendor.io:443"\n {2}frontend:\n.*\n.* store\/postgres:5432"\n {2}postgres:\n {4}labels:\n.*ingress: "catalog:5432 .* store\/ads:5432 store\/frontend:5432"\n$/,
    )
    await assertAccessible(t, page)
  })
