<HierarchicalComponent>
  <_ Name="EAST" Type="IDL:s:1.0" Container="SITE" ImplLang="cpp" Autostart="1">
    <_ Name="DEEP" Type="IDL:s:1.0" Container="SITE" ImplLang="cpp"/>
  </_>
</HierarchicalComponent>
